import pytest

from gblend.pipelines.annotations.events.cut_clips import CutConfig, cut_clips
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import EventList, SourceVideos
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.sources.user_sources import events_csv
from gblend.schemas.task import Event


def cut(events, *, videos=("a.mp4",), length_s=20.0, **config):
    """Clips as (video, start, end, labels)."""
    found = EventList(videos=dict.fromkeys(videos, ""))
    for video, start_s, end_s, label in events:
        found.videos.setdefault(video, "")
        found.events.append(Event(file=video, start_s=start_s, end_s=end_s, label=label))
    return cut_list(found, videos=videos, length_s=length_s, **config)


def cut_list(found, *, videos=("a.mp4",), length_s=20.0, **config):
    known = SourceVideos(videos, measure=lambda _: VideoLength(length_s=length_s))
    result = cut_clips(found, known, config=CutConfig(**config), window_s=1.0, task="event", copies={})
    table, (task,) = result.clips.table, result.clips.tasks
    labels = [
        label if label is None else {task.classes[each] for each in (label if isinstance(label, list) else [label])}
        for label in table["label.event"].to_pylist()
    ]
    spans = zip(*(table[name].to_pylist() for name in ("name", "start_s", "end_s")), labels, strict=True)
    return list(spans), result


def test_long_events_give_several_clips_and_short_ones_a_clip_around_them():
    clips, _ = cut([("a.mp4", 2.0, 7.0, "dog"), ("a.mp4", 10.0, 10.2, "cat"), ("a.mp4", 12.0, 13.5, "cat")], none=0)
    assert clips == [
        ("a.mp4", 2.0, 4.0, {"dog"}),
        ("a.mp4", 5.0, 7.0, {"dog"}),
        ("a.mp4", 9.6, 10.6, {"cat"}),
        ("a.mp4", 12.0, 13.5, {"cat"}),
    ]


def test_there_are_as_many_clips_between_events_as_of_the_most_frequent_class():
    clips, result = cut([("a.mp4", 2.0, 6.0, "dog"), ("a.mp4", 6.5, 7.5, "cat")], length_s=60.0)
    between = [clip for clip in clips if clip[3] == {"none"}]
    assert len(between) == 2
    assert all(end_s <= 2.0 or start_s >= 7.5 for _, start_s, end_s, _ in between)
    assert result.clips.tasks[0].classes == ("cat", "dog", "none")


def test_overlapping_events_are_several_labels_and_what_lies_between_has_none():
    clips, result = cut([("a.mp4", 1.0, 5.0, "dog"), ("a.mp4", 3.0, 8.0, "rain")])
    assert result.clips.tasks[0].kind == "multi"
    assert ("a.mp4", 3.0, 5.0, {"dog", "rain"}) in clips
    assert ("a.mp4", 1.0, 3.0, {"dog"}) in clips
    assert any(labels == set() for *_, labels in clips)
    assert result.clips.tasks[0].classes == ("dog", "rain")


def test_an_overlap_that_is_shorter_than_a_window_is_no_second_label():
    clips, result = cut([("a.mp4", 1.0, 5.1, "dog"), ("a.mp4", 5.0, 8.0, "rain")], none=0)
    assert result.clips.tasks[0].kind == "single"
    assert [labels for *_, labels in clips] == [{"dog"}, {"dog"}, {"rain"}]


def test_all_clips_of_a_video_are_in_one_split_and_each_split_has_every_class():
    videos = [f"{name}.mp4" for name in ("sea", "wood", "lake", "town", "farm", "hill")]
    events = [(video, start_s, start_s + 2, label) for video in videos for start_s, label in ((1, "dog"), (5, "cat"))]
    _, result = cut(events, videos=videos)
    table = result.clips.table.select(["name", "split", "label.event"]).to_pylist()
    for split in ("train", "val", "test"):
        assert {row["label.event"] for row in table if row["split"] == split} == {0, 1, 2}
    for video in videos:
        assert {row["split"] for row in table if row["name"] == video} == {result.splits[video]}


def test_events_of_missing_videos_and_after_the_end_are_counted():
    events = [("a.mp4", 1.0, 3.0, "dog"), ("b.mp4", 1.0, 3.0, "dog"), ("a.mp4", 1000.0, 2000.0, "cat")]
    clips, result = cut(events, none=0)
    assert clips == [("a.mp4", 1.0, 3.0, {"dog"}), ("b.mp4", 1.0, 3.0, None)]
    _, late, missing = result.clips.notes
    assert late.startswith("1 events begin after the end of their video, such as 'cat' at 1000 s of a.mp4;")
    assert missing == "1 events belong to 1 videos that do not exist, such as b.mp4"


def test_the_end_of_a_video_that_does_not_say_its_length_gives_no_clip():
    clips, result = cut([("a.mp4", 4.0, 6.0, "dog")], length_s=None)
    assert {end_s for _, _, end_s, _ in clips} <= {2.0, 4.0, 6.0}
    assert (
        result.clips.notes[-1] == "1 videos do not say how long they are; what follows their last event gives no clip"
    )


def test_bad_rows_are_listed():
    found = EventList()
    found.add("a.mp4", 1.0, 3.0, "dog", what="b.txt", line=1)
    found.add("a.mp4", 5.0, 7.0, "", what="b.txt", line=2)
    found.add("a.mp4", 9.0, 8.0, "cat", what="a.txt", line=1)
    _, result = cut_list(found)
    assert [(row.source, row.line) for row in result.clips.bad] == [("b.txt", 2), ("a.txt", 1)]


def test_no_clip_between_events_lies_where_something_was_left_out():
    found = EventList()
    for video in ("a.mp4", "b.mp4", "c.mp4", "d.mp4"):
        found.add(video, 1.0, 3.0, "dog", what="x", line=1)
    found.add("a.mp4", 5.0, 15.0, "", what="x")
    found.add("a.mp4", 17.5, 17.5, "cat", what="x")
    found.add("b.mp4", 9.0, 8.0, "cat", what="x")  # Somewhere.
    found.add("c.mp4", 100.0, 110.0, "cat", what="x")  # After the end.
    found.add("d.mp4", 100.0, 110.0, "", what="x")
    clips, result = cut_list(found, videos=("a.mp4", "b.mp4", "c.mp4", "d.mp4"), none=100)
    between = [(video, start_s, end_s) for video, start_s, end_s, labels in clips if labels == {"none"}]
    assert len(between) == 4
    for video, start_s, end_s in between:
        assert video == "a.mp4"
        assert end_s <= 5.0 or start_s >= 15.0
        assert not start_s <= 17.5 < end_s
    assert result.clips.notes[-1].startswith("3 videos give no clips without an event")


def test_the_table_of_events_has_the_time_of_those_that_were_left_out(tmp_path):
    found = EventList()
    found.add("a.mp4", 1.0, 3.0, "dog", what="x")
    found.add("a.mp4", 5.0, 15.0, "", what="x")
    found.add("b.mp4", 9.0, 8.0, "cat", what="x")  # Somewhere.
    _, result = cut_list(found, videos=("a.mp4", "b.mp4"))
    (tmp_path / "events.csv").write_text(events_csv(result))
    again = read_events(str(tmp_path / "events.csv"), videos=SourceVideos(["a.mp4", "b.mp4"]))
    assert (again.events, again.unclear, again.bad) == (found.events, found.unclear, [])


def test_settings_out_of_range_are_refused():
    with pytest.raises(ValueError, match="--clip-s must be above 0, got 0"):
        CutConfig(clip_s=0)


def test_times_in_another_unit_are_refused():
    with pytest.raises(
        ValueError, match=r"'dog' begins 2000 s after the start of a\.mp4, which lasts 20 s; .*'start_ms'"
    ):
        cut([("a.mp4", 2000.0, 6000.0, "dog")])


def test_short_events_that_would_have_the_same_clip_give_one():
    clips, result = cut([("a.mp4", 0.0, 0.1, "dog"), ("a.mp4", 0.1, 0.2, "cat")], none=0)
    assert clips == [("a.mp4", 0.0, 1.0, {"dog"})]
    assert "1 short events have the same clip as another one, and are left out" in result.clips.notes


def test_texts_are_no_classes():
    events = [("a.mp4", float(at), at + 1.0, f"sentence {at}") for at in range(30)]
    _, result = cut(events, length_s=60.0)
    assert "30 of 30 labels occur once, such as 'sentence 0'" in result.clips.notes[-1]
