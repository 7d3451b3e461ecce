"""Inference with a finished run: classify media files, or use the model in other programs.

sources.py            the files that the user gives, also in folders; clip_tables.py those that a table lists
loaded_model.py       the model, its encoders and its decoders, which threads share by computing.py
file_reading.py       reads files ahead of the model; file_decoding.py decodes as much of one as the model reads
file_prediction.py    one file: clip_windows.py embeds it, and clip_prediction.py applies the heads
batch_prediction.py   many files on a GPU, in batches that span them; batch_runner.py has the loaders and the thread
muted_audio.py        what becomes of a video whose audio is silent
video_parts.py        decodes a long video part by part, in one pass, and cuts windows from it
feature_prediction.py predictions for arrays and tables of features
prediction.py         the result; prediction_files.py has it as Arrow, CSV and text
prediction_parts.py   many clips to Parquet files, also on a cluster
cluster_prediction.py the two steps of Ray Data for GPUs: tasks decode, and actors predict
decoding_tasks.py     which clips each of those tasks decodes
prediction_directory.py those files; stored_predictions.py finds the rows in them that still hold, by clip_keys.py
example_clip.py       a clip that shows whether a model works at all
clip_classifier.py    the model with its preprocessing, as a ``torch.nn.Module``; onnx_export.py writes it
encoder_description.py how a program without gblend computes the embeddings that such a file reads
"""
