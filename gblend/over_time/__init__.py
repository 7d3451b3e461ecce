"""Predictions over time: what happens in a video, and when. The way of a video to its events:

video_parts.py       decodes the video part by part, in one pass, and cuts windows, each a clip for the network
curves.py           a probability per class and step
find_events.py      curves to events (`gblend.schemas.task`)
event_files.py      events as tables, subtitles and labels
timeline_page.py        events beside the video and the audio of their video
"""
