"""Add embeddings, transcripts or custom tensors to a dataset."""
