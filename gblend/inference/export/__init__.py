"""A trained model for other programs.

clip_classifier.py     the model with its preprocessing, as a ``torch.nn.Module``
onnx_export.py         writes it as an ONNX file
encoder_description.py how a program without gblend computes the embeddings that such a file reads
"""
