"""Read when something happens in videos, as annotation tools write it, and cut the videos into clips.

`gblend.pipelines.annotations.events.read_events` tells the form of a file from its content, and
`gblend.pipelines.annotations.events.cut_clips` makes clips of the events and of what lies between them. What follows is
the same for all datasets: `gblend.pipelines.build_manifest`.
"""
