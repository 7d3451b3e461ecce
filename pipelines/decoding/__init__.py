"""Decode media files: pick the frames and the audio of each clip, in a child process."""
