"""Pre-trained models for images, video and audio, by name from timm, torchvision, torchaudio and transformers."""
