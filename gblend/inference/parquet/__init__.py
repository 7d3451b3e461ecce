"""Predictions for many clips, in a resumable directory of Parquet files.

writer.py         predicts and writes the parts, on one machine or in a pool of Ray actors
ray_gpus.py       the two steps of Ray Data for GPUs: tasks decode, and actors predict
decoding_tasks.py which clips each of those tasks decodes
directory.py      the files of the directory; upgrades.py reads earlier releases
part_counts.py    the numbers of failed and noted clips, which the driver gets of each part
kept_rows.py      the stored rows that a resumed job keeps
"""
