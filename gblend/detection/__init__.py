"""Temporal event detection: when the classes of a finished run happen in long videos.

event_detection.py    from files to events, with video_workers.py for several videos at once
curves.py             a probability per class and step, from the windows of `gblend.inference.video_parts`
find_events.py        curves to events (`gblend.schemas.task`)
event_files.py        events as tables, subtitles and labels; event_writer.py chooses the files
timeline_page.py      events beside the frames and the audio of their video
event_evaluation.py   detected events against annotated ones
"""
