"""What a run was made from: its settings, code, dataset, initial weights and training clips.

run_files.py        the settings that identify a run, and whether a directory holds it
same_work.py        whether stored work matches the requested work
dataset_location.py where the dataset of a run is now
changed_clips.py    whether its class names, files, spans or contents have changed since
same_splits.py      whether its drawn fold and its training clips are still the same
label_agreement.py  whether other clips with its ids are the same clips
begun_basis.py      the modalities, lengths and statistics that begun work keeps
starting_weights.py checksums of initial weights
seen_clips.py       the clips that a model has trained on; leaks.py has the notes on scores that include them
seen_keys.py        the hashes by which it knows them
trained_clips.py    which scored clips count as trained; repeated_values.py tells if equal tensors may be chance
"""
