"""The models: encoders, fusion and heads as PyTorch modules, and communication between workers."""
