"""Inference with a finished run: classify media files, or use the model in other programs.

inputs/               the files, folders and tables that the user gives
loaded_model.py       the model, its encoders and its decoders, which threads share by computing.py
file_reading.py       reads files ahead of the model; file_decoding.py decodes as much of one as the model reads
file_prediction.py    one file: clip_windows.py embeds it, and clip_prediction.py applies the heads
batch_prediction.py   many files on a GPU, in batches that span them; batch_runner.py has the loaders and the thread
actor_warnings.py     brings the warnings of a cluster's actors to the driver
muted_audio.py        what becomes of a video whose audio is silent
unread_audio.py       the note on a file of whose audio the model reads only the start
video_parts.py        decodes a long video part by part, in one pass, and cuts windows from it
feature_prediction.py predictions for arrays and tables of features
prediction.py         the result; formats.py has it as Arrow, CSV and text
parquet/              many clips to a resumable directory of Parquet files, also with Ray Data
export/               the model for other programs: a ``torch.nn.Module``, and ONNX
"""
