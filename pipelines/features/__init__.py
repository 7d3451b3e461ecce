"""Compute what a shard stores of a clip: frames, optical flow and log-mel spectrograms."""
