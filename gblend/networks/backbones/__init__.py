"""Pre-trained models for images and videos, by name from the libraries timm, torchvision and transformers."""
