"""The inputs of a prediction.

sources.py      the files that the user gives, also in folders
audio_beside.py the audio file of a video that the user names
clip_tables.py  the clips that a table lists
clip_keys.py    the key by which a resumed job recognizes an input
example_clip.py a clip that shows whether a model works at all
"""
