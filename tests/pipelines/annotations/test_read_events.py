"""Events as every annotation tool writes them. The samples are written after the documentation of each form."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.detection.event_files import FORMAT_OF, format_events
from gblend.errors import InputError
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.schemas.task import Event

EVENTS = [(1.0, 3.0, "dog"), (4.5, 6.0, "cat, meowing")]
"""What each sample says about the video a.mp4, which has 20 frames a second."""

REGIONS = [{"start": start_s, "end": end_s, "channel": 0, "labels": [label]} for start_s, end_s, label in EVENTS]

TIMELINE = [
    {"ranges": [{"start": 25, "end": 72}], "timelinelabels": ["dog"]},
    {"ranges": [{"start": 109, "end": 144}], "timelinelabels": ["cat, meowing"]},
]
"""Frames from 1 on, at the 24 frames a second that Label Studio counts by default."""

TRACK = {
    "framesCount": 200,
    "duration": 10,
    "labels": ["dog"],
    "sequence": [
        {"frame": 21, "enabled": True, "time": 1.0, "x": 5},
        {"frame": 30, "enabled": True, "time": 1.5, "x": 6},
        {"frame": 61, "enabled": False, "time": 3.0, "x": 6},
    ],
}


def label_studio(regions, video="/data/upload/1/0a1b2c3d-a.mp4"):
    result = [{"id": "x", "from_name": "l", "to_name": "v", "value": region} for region in regions]
    return json.dumps([{"id": 1, "data": {"video": video}, "annotations": [{"id": 1, "result": result}]}])


def short_form(regions):
    return {"video": "/data/local-files/?d=v/a.mp4", "id": 1, "l": regions, "annotator": 1, "annotation_id": 1}


SAMPLES = {
    "labels.csv": 'file,start,end,label\na.mp4,1,3,dog\na.mp4,0:04.5,0:06,"cat, meowing"\n',
    "dcase.tsv": "filename\tonset\toffset\tevent_label\na.mp4\t1.0\t3.0\tdog\na.mp4\t4.5\t6.0\tcat, meowing\n",
    "audioset_strong.tsv": "segment_id\tstart_time_seconds\tend_time_seconds\tlabel\na\t1\t3\tdog\n"
    "a\t4.5\t6\tcat, meowing\n",
    "boris.csv": "Media file name,Behavior,Start (s),Stop (s)\nC:\\x\\a.mp4,dog,1,3\n"
    'C:\\x\\a.mp4,"cat, meowing",4.5,6\n',
    "table.jsonl": '{"video": "a.mp4", "start_ms": 1000, "end_ms": 3000, "label": "dog"}\n'
    '{"video": "a.mp4", "start_ms": 4500, "end_ms": 6000, "label": "cat, meowing"}\n',
    "sound.json": label_studio(REGIONS),
    "timeline.json": label_studio(TIMELINE, video="s3://bucket/v/a.mp4?versionId=1"),
    "boxes.json": label_studio([TRACK, REGIONS[1]]),
    "min.json": json.dumps([short_form(REGIONS)]),
    "label_studio.csv": "video,id,l,annotator,annotation_id,created_at,lead_time\n"
    f'/data/upload/1/0a1b2c3d-a.mp4,1,"{json.dumps(REGIONS).replace(chr(34), chr(34) * 2)}",1,1,2026,3.5\n',
    "a.txt": "1.000000\t3.000000\tdog\n\\\t90.5\t200.0\n4.500000\t6.000000\tcat, meowing\n",
    "a.srt": "1\r\n00:00:01,000 --> 00:00:03,000\r\n<b>dog</b>\r\n\r\n"
    "2\r\n00:00:04,500 --> 00:00:06,000\r\ncat,\r\nmeowing\r\n",
    "a.en.vtt": "WEBVTT\n\n00:01.000 --> 00:03.000 align:start\ndog\n\n00:04.500 --> 00:06.000\ncat, meowing\n",
    "a.eaf": """<?xml version="1.0" encoding="UTF-8"?>
<ANNOTATION_DOCUMENT AUTHOR="" DATE="2026-01-01T00:00:00+00:00" FORMAT="3.0" VERSION="3.0">
  <HEADER MEDIA_FILE="" TIME_UNITS="milliseconds">
    <MEDIA_DESCRIPTOR MEDIA_URL="file:///C:/x/b.wav" MIME_TYPE="audio/x-wav"/>
    <MEDIA_DESCRIPTOR MEDIA_URL="file:///C:/x/a.mp4" MIME_TYPE="video/mp4" TIME_ORIGIN="500"/></HEADER>
  <TIME_ORDER><TIME_SLOT TIME_SLOT_ID="ts1" TIME_VALUE="500"/><TIME_SLOT TIME_SLOT_ID="ts2" TIME_VALUE="2500"/>
    <TIME_SLOT TIME_SLOT_ID="ts3"/><TIME_SLOT TIME_SLOT_ID="ts4" TIME_VALUE="5500"/></TIME_ORDER>
  <TIER TIER_ID="animal" LINGUISTIC_TYPE_REF="default-lt">
    <ANNOTATION><ALIGNABLE_ANNOTATION ANNOTATION_ID="a1" TIME_SLOT_REF1="ts1" TIME_SLOT_REF2="ts2">
      <ANNOTATION_VALUE>dog</ANNOTATION_VALUE></ALIGNABLE_ANNOTATION></ANNOTATION></TIER>
  <TIER TIER_ID="other" LINGUISTIC_TYPE_REF="default-lt">
    <ANNOTATION><ALIGNABLE_ANNOTATION ANNOTATION_ID="a2" TIME_SLOT_REF1="ts3" TIME_SLOT_REF2="ts4">
      <ANNOTATION_VALUE/></ALIGNABLE_ANNOTATION></ANNOTATION></TIER>
  <TIER TIER_ID="sound" LINGUISTIC_TYPE_REF="default-lt" PARENT_REF="other">
    <ANNOTATION><REF_ANNOTATION ANNOTATION_ID="a3" ANNOTATION_REF="a2">
      <ANNOTATION_VALUE>cat, meowing</ANNOTATION_VALUE></REF_ANNOTATION></ANNOTATION></TIER>
</ANNOTATION_DOCUMENT>""",
    "cvat.xml": """<?xml version="1.0" encoding="utf-8"?>
<annotations><version>1.1</version><meta><task><id>7</id><name>animals</name><size>100</size>
  <mode>interpolation</mode><frame_filter>step=2</frame_filter><source>a.mp4</source></task></meta>
  <track id="0" label="dog" source="manual">
    <box frame="20" keyframe="1" outside="0" occluded="0" xtl="1" ytl="1" xbr="2" ybr="2" z_order="0"/>
    <box frame="58" keyframe="1" outside="0" occluded="0" xtl="1" ytl="1" xbr="2" ybr="2" z_order="0"/></track>
  <track id="1" label="cat, meowing" source="manual">
    <box frame="90" keyframe="1" outside="0" occluded="0" xtl="1" ytl="1" xbr="2" ybr="2" z_order="0"/>
    <box frame="120" keyframe="1" outside="1" occluded="0" xtl="1" ytl="1" xbr="2" ybr="2" z_order="0"/></track>
</annotations>""",
    "via.json": json.dumps(
        {
            "project": {"pid": "x", "vid_list": ["1"]},
            "attribute": {"1": {"aname": "animal", "type": 4, "options": {"0": "dog", "1": "cat, meowing"}}},
            "file": {"1": {"fid": "1", "fname": "a.mp4", "type": 4, "loc": 1, "src": "a.mp4"}},
            "metadata": {
                "1_a": {"vid": "1", "flg": 0, "z": [1, 3], "xy": [], "av": {"1": "0"}},
                "1_b": {"vid": "1", "flg": 0, "z": [4.5, 6], "xy": [], "av": {"1": "1"}},
                "1_c": {"vid": "1", "flg": 0, "z": [2], "xy": [2, 1, 1, 9, 9], "av": {}},
            },
            "view": {"1": {"fid_list": ["1"]}},
        }
    ),
    "activitynet.json": json.dumps(
        {
            "version": "1.3",
            "taxonomy": [],
            "database": {
                "a": {
                    "subset": "validation",
                    "duration": 10,
                    "annotations": [{"segment": [one, other], "label": label} for one, other, label in EVENTS],
                },
                "b": {"subset": "testing", "duration": 10, "annotations": []},
            },
        }
    ),
    "a.TextGrid": """File type = "ooTextFile"
Object class = "TextGrid"

xmin = 0
xmax = 10
tiers? <exists>
size = 2
item []:
    item [1]:
        class = "IntervalTier"
        name = "animal"
        xmin = 0
        xmax = 10
        intervals: size = 3
        intervals [1]:
            xmin = 0
            xmax = 1.0
            text = ""
        intervals [2]:
            xmin = 1.0
            xmax = 3
            text = "dog"
        intervals [3]:
            xmin = 3
            xmax = 10
            text = ""
    item [2]:
        class = "IntervalTier"
        name = "sound"
        xmin = 0
        xmax = 10
        intervals: size = 1
        intervals [1]:
            xmin = 4.5
            xmax = 6
            text = "cat, meowing"
""",
    "short/a.TextGrid": 'File type = "ooTextFile"\n"TextGrid"\n\n0\n10\n<exists>\n1\n"IntervalTier"\n"animal"\n'
    '0\n10\n2\n1\n3\n"dog"\n4.5\n6\n"cat, meowing"\n',
}


@pytest.fixture
def videos():
    return SourceVideos(["v/a.mp4", "v/b.mp4"], measure=lambda _: VideoLength(length_s=10.0, frames_per_s=20.0))


def read(tmp_path, name, text, videos, **options):
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(text, newline="")
    return read_events(str(path), videos=videos, **options)


@pytest.mark.parametrize("name", SAMPLES)
def test_every_tool_says_the_same_events(name, tmp_path, videos):
    found = read(tmp_path, name, SAMPLES[name], videos)
    events = [(event.start_s, event.end_s, event.label) for event in found.events if event.label != "other"]
    assert events == [pytest.approx(event) for event in EVENTS]
    assert {videos.find(event.file) for event in found.events} == {"v/a.mp4"}


@pytest.mark.parametrize("ending", [".csv", ".jsonl", ".srt", ".vtt", ".txt"])
def test_predicted_events_can_be_read_again(ending, tmp_path, videos):
    labels = ["dog", "cat <b> & --> co"]
    events = [Event(file="a.mp4", start_s=at, end_s=at + 1.5, label=label) for at, label in enumerate(labels)]
    found = read(tmp_path, f"a{ending}", format_events(events, FORMAT_OF[ending]), videos)
    assert [(each.start_s, each.end_s, each.label) for each in found.events] == [
        (each.start_s, each.end_s, each.label) for each in events
    ]


def test_a_folder_has_a_file_for_each_video(tmp_path, videos):
    (tmp_path / "b.txt").write_text("")
    (tmp_path / "notes.pdf").write_text("no annotations")
    (tmp_path / "a.txt").write_text(SAMPLES["a.txt"])
    found = read_events(str(tmp_path), videos=videos)
    assert {video: videos.find(video) for video in found.videos} == {"a": "v/a.mp4", "b": "v/b.mp4"}
    assert len(found.events) == 2


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize(("name", "text"), [("b.txt", "\r\n"), ("b.tsv", ""), ("b.json", "[]")])
def test_a_blank_file_in_any_encoding_is_a_video_without_events(name, text, encoding, tmp_path, videos):
    (tmp_path / "a.txt").write_text(SAMPLES["a.txt"])
    (tmp_path / name).write_bytes(text.encode(encoding))
    found = read_events(str(tmp_path), videos=videos)
    assert (sorted(found.videos), len(found.events)) == (["a", "b"], 2)


@pytest.mark.parametrize(
    ("contents", "message"),
    [("/m/01\tCafé\n".encode("cp1252"), "line 1 is not UTF-8"), (b"/m/01\tDog\n/m/02\n", "line 2 must be the code")],
)
def test_a_damaged_list_of_classes_gets_one_line(contents, message, tmp_path, videos):
    (tmp_path / "mid_to_display_name.tsv").write_bytes(contents)
    with pytest.raises(InputError, match=message):
        read_events(str(tmp_path), videos=videos)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_files_of_audioset_name_splits_and_classes(encoding, tmp_path):
    header = "segment_id\tstart_time_seconds\tend_time_seconds\tlabel\n"
    (tmp_path / "audioset_train_strong.tsv").write_text(f"{header}-aaaaaaaaaa_30000\t1\t3\t/m/0bt9lr\n")
    (tmp_path / "audioset_eval_strong.tsv").write_text(f"{header}baaaaaaaaaa_0\t1\t3\t/m/01yrx\n")
    (tmp_path / "mid_to_display_name.tsv").write_text("/m/0bt9lr\tDog\r\n/m/01yrx\tCat\r\n\r\n", encoding=encoding)
    videos = SourceVideos(["Y-aaaaaaaaaa_30000_40000.wav", "baaaaaaaaaa.mp4"])
    found = read_events(str(tmp_path), videos=videos)
    assert {videos.find(video): split for video, split in found.videos.items()} == {
        "Y-aaaaaaaaaa_30000_40000.wav": "train",
        "baaaaaaaaaa.mp4": "test",
    }
    assert sorted(event.label for event in found.events) == ["Cat", "Dog"]


def test_chosen_tiers_are_read(tmp_path, videos):
    for name in ("a.eaf", "a.TextGrid"):
        assert [each.label for each in read(tmp_path, name, SAMPLES[name], videos, tiers=["animal"]).events] == ["dog"]
        with pytest.raises(ValueError, match=r"--tiers bird: .* its tiers are: animal, "):
            read(tmp_path, name, SAMPLES[name], videos, tiers=["bird"])


def test_splits_and_unknown_videos_of_activitynet_are_kept_apart(tmp_path, videos):
    found = read(tmp_path, "x.json", SAMPLES["activitynet.json"], videos)
    assert found.videos == {"a": "val"}
    assert found.notes == [f"1 videos of {tmp_path}/x.json have no annotations and are left out"]


def test_tasks_that_nobody_has_annotated_are_no_videos_without_events(tmp_path, videos):
    tasks = [*json.loads(label_studio(REGIONS)), {"id": 2, "data": {"video": "b.mp4"}, "annotations": []}]
    found = read(tmp_path, "x.json", json.dumps(tasks), videos)
    assert list(found.videos) == ["/data/upload/1/0a1b2c3d-a.mp4"]
    assert "1 tasks of" in found.notes[0]


def cvat_track(task, *shapes):
    return f'<track id="0" label="dog" task_id="{task}">{"".join(shapes)}</track>'


def cvat_box(frame, outside):
    return f'<box frame="{frame}" keyframe="1" outside="{outside}" xtl="1" ytl="1" xbr="2" ybr="2"/>'


def test_a_project_of_cvat_numbers_the_frames_of_a_subset_through_its_videos(tmp_path):
    tasks = [("a", "test", 0, ""), ("b", "test", 10, "step=2"), ("c", "test", 0, ""), ("d", "train", 0, "")]
    meta = "".join(
        f"<task><id>{name}</id><size>100</size><subset>{subset}</subset><start_frame>{start}</start_frame>"
        f"<frame_filter>{step}</frame_filter><source>{name}.mp4</source></task>"
        for name, subset, start, step in tasks
    )
    offsets = {"a": 0, "b": 100, "c": 310, "d": 0}
    tracks = "".join(cvat_track(name, cvat_box(20 + at, 0), cvat_box(60 + at, 1)) for name, at in offsets.items())
    text = f"<annotations><meta><project><tasks>{meta}</tasks></project></meta>{tracks}</annotations>"
    videos = SourceVideos(
        [f"{name}.mp4" for name in offsets], measure=lambda _: VideoLength(length_s=10.0, frames_per_s=20.0)
    )
    found = read(tmp_path, "project.xml", text, videos)
    assert [(each.file, each.start_s, each.end_s) for each in found.events] == [
        (f"{name}.mp4", 1.0, 3.0) for name in offsets
    ]


def test_a_skeleton_of_cvat_is_seen_while_one_of_its_points_is(tmp_path, videos):
    def skeleton(frame, *outside):
        points = "".join(f'<points label="{at}" outside="{each}" points="1,1"/>' for at, each in enumerate(outside))
        return f'<skeleton frame="{frame}" keyframe="1">{points}<attribute name="x">1</attribute></skeleton>'

    track = cvat_track("a", skeleton(20, 0, 0), skeleton(40, 1, 0), skeleton(60, 1, 1), skeleton(100, 1, 1))
    text = f"<annotations><meta><task><id>a</id><source>a.mp4</source></task></meta>{track}</annotations>"
    found = read(tmp_path, "skeleton.xml", text, videos)
    assert [(each.start_s, each.end_s) for each in found.events] == [(1.0, 3.0)]


def test_a_job_of_cvat_is_about_the_video_with_its_name(tmp_path, videos):
    meta = "<meta><job><id>7</id><size>100</size><frame_filter>step=2</frame_filter></job></meta>"
    text = f'<annotations>{meta}<track id="0" label="dog">{cvat_box(20, 0)}{cvat_box(58, 0)}</track></annotations>'
    (event,) = read(tmp_path, "a.xml", text, videos).events
    assert (videos.find(event.file), event.start_s, event.end_s) == ("v/a.mp4", 1.0, 3.0)
    with pytest.raises(
        ValueError, match=r"none is called 'annotations'; name this file after its video, or export the"
    ):
        read(tmp_path, "annotations.xml", text, videos)


def test_subtitles_need_no_empty_line_between_them(tmp_path, videos):
    for start, numbers in (("", ["1\n", "2\n", "3\n"]), ("WEBVTT\n\n", ["", "", ""])):
        cues = [f"{number}0:0{at}.000 --> 0:0{at}.500\n{at}0\n" for at, number in enumerate(numbers, start=1)]
        found = read(tmp_path, "a.srt", start + "".join(cues), videos)
        assert [(each.start_s, each.end_s, each.label) for each in found.events] == [
            (1.0, 1.5, "10"),
            (2.0, 2.5, "20"),
            (3.0, 3.5, "30"),
        ]


TEXT = {"start": 1.0, "end": 3.0, "channel": 0, "text": ["a dog barks"]}

UNLABELLED = {
    "sound.json": label_studio([REGIONS[0], TEXT, {"start": 4.5, "end": 6.0}]),
    "timeline.json": label_studio([TIMELINE[0], {"ranges": [{"start": 109, "end": 144}]}]),
    "min.json": json.dumps([short_form([REGIONS[0], TEXT, {"start": 4.5, "end": 6.0}])]),
    "via.json": SAMPLES["via.json"].replace('{"1": "1"}', '{"1": ""}'),
    "a.txt": "1\t3\tdog\n4.5\t6\t\n",
    "x.csv": "file,start,end,label\na.mp4,1,3,dog\na.mp4,4.5,6,\nb.mp4,,,\n",
}


@pytest.mark.parametrize("name", UNLABELLED)
def test_an_event_without_a_label_is_a_bad_row_whose_time_is_kept(name, tmp_path, videos):
    with pytest.raises(ValueError, match=r"the event at 4\.5 s has no label; write one, or remove it; bad rows: 1;"):
        read(tmp_path, name, UNLABELLED[name], videos)
    found = read(tmp_path, name, UNLABELLED[name], videos, bad_rows="report")
    assert [(each.start_s, each.end_s, each.label) for each in found.events] == [EVENTS[0]]
    assert [(videos.find(each.file), each.start_s, each.end_s) for each in found.unclear] == [("v/a.mp4", 4.5, 6.0)]


@pytest.mark.parametrize("ending", ["csv", "json", "parquet"])
def test_a_bad_row_of_a_table_may_be_anywhere_in_its_video(ending, tmp_path, videos):
    rows = [("a.mp4", 1.0, 3.0, "dog"), ("b.mp4", 1.0, 3.0, "dog"), ("b.mp4", 9.0, 8.0, "dog")]
    table = pa.Table.from_pylist([dict(zip(("file", "start", "end", "label"), row, strict=True)) for row in rows])
    path = tmp_path / f"x.{ending}"
    if ending == "parquet":
        pq.write_table(table, path)
    elif ending == "json":
        path.write_text(json.dumps(table.to_pylist()))
    else:
        path.write_text("file,start,end,label\n" + "".join(",".join(map(str, row)) + "\n" for row in rows))
    found = read_events(str(path), videos=videos, bad_rows="report")
    assert len(found.events) == 2
    assert [(each.file, each.start_s, each.end_s) for each in found.unclear] == [("b.mp4", 0.0, float("inf"))]


BAD = {
    "a.txt": ("1\t3\tdog\n2\t2\tcat\n", r"a\.txt, line 2: end must be after start, got 2 and 2 s for 'cat'"),
    "b.txt": ("1\t3\tdog\nbark\n", r"b\.txt, line 2: 'bark' is no label of Audacity"),
    "a.srt": ("1\n00:00:01,000 --> 00:00:03,000\n\n", r"a\.srt, line 2: the event at 1 s has no label"),
    "a.csv": ("file,start,end,label\na.mp4,3,1,dog\n", r"a\.csv, line 2: end must be after start"),
    "b.csv": ("file,start,end\na.mp4,3,1\n", r"b\.csv has no column 'label'"),
    "a.json": (SAMPLES["sound.json"][:-9], r"a\.json"),
    "b.json": ('{"database": {"a": {"annotations": [{"label": "x"}]}}}', r"not as its annotation tool writes it"),
    "a.xml": ("<html></html>", r"web page"),
    "b.xml": (
        '<!DOCTYPE a [<!ENTITY b SYSTEM "file:///etc/hostname">]><annotations>&b;</annotations>',
        "document type",
    ),
    "a.eaf": (SAMPLES["a.eaf"][:900], r"not a whole XML file"),
    "b.eaf": (SAMPLES["a.eaf"].replace('"2500"', '"2.5 s"'), r"b\.eaf: the time slot ts2 has the time '2.5 s'"),
    "a.TextGrid": (SAMPLES["a.TextGrid"][:500], r"not a whole TextGrid"),
    "c.csv": ("file,start,end,label\na.mp4,,,\n", r"has no event with a start, an end and a label"),
}


@pytest.mark.parametrize("name", BAD)
def test_bad_input_gets_one_clear_line(name, tmp_path, videos):
    text, reason = BAD[name]
    with pytest.raises(ValueError, match=reason) as error:
        read(tmp_path, name, text, videos)
    assert "\n" not in str(error.value)


def test_segments_of_audioset_are_found_in_whole_videos(tmp_path):
    header = "segment_id\tstart_time_seconds\tend_time_seconds\tlabel\n"
    rows = "aaaaaaaaaaa_30000\t2.0\t6.0\tdog\nbbbbbbbbbbb_30000\t2.0\t6.0\tdog\n"
    lengths_s = {"aaaaaaaaaaa.mp4": 45.0, "bbbbbbbbbbb.mp4": 10.1}  # A whole video, and a file of the segment alone.
    videos = SourceVideos(lengths_s, measure=lambda path: VideoLength(length_s=lengths_s[path]))
    found = read(tmp_path, "audioset_strong.tsv", header + rows, videos)
    assert [(each.start_s, each.end_s) for each in found.events] == [(32.0, 36.0), (2.0, 6.0)]
    unknown = [(each.file, each.start_s, each.end_s) for each in found.unclear]
    assert unknown == [("aaaaaaaaaaa_30000", 0.0, 30.0), ("aaaaaaaaaaa_30000", 40.0, 45.0)]
