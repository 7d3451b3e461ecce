"""A trained model for other programs.

clip_classifier.py       the model with its preprocessing, as a ``torch.nn.Module``
onnx_export.py           writes it as an ONNX file, whose metadata have the steps from a media file to a prediction
window_description.py    the steps for frames, flow and audio that the model reads itself
encoder_description.py   the steps for embeddings
frame_description.py     how a dataset stores frames; flow_description.py and audio_description.py have the others
predictor_description.py how the heads of a file's windows are combined
"""
