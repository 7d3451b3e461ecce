"""Exports with missing videos, several annotators, unfinished tasks, and forms that are not read."""

import csv
import io
import json

import pytest

import gblend
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.decoding.clip_types import VideoLength
from tests.support.media import steady, write_media

HEADER = "file,start,end,label\n"


@pytest.fixture
def read(tmp_path):
    """Reads annotation files beside videos of 40 s, or of the given lengths."""

    def read(texts, videos, *, root="", frames_per_s=None, **options):
        lengths_s = videos if isinstance(videos, dict) else dict.fromkeys(videos, 40.0)
        texts = texts if isinstance(texts, dict) else {"events.csv": texts}
        for name, text in texts.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text if isinstance(text, str) else json.dumps(text))
        known = SourceVideos(
            lengths_s,
            measure=lambda path: VideoLength(length_s=lengths_s[path], frames_per_s=5.0),
            root=root,
            frames_per_s=frames_per_s,
        )
        found = read_events(str(tmp_path / (name if len(texts) == 1 else "")), videos=known, **options)
        events = [(known.find(each.file), each.start_s, each.end_s, each.label) for each in found.events]
        return events, found, {known.find(name) for name in found.videos}

    return read


NAMES = {
    "dotted": (["trial 1.mp4"], {"trial 1.mp4": "trial 1.mp4", "trial 1.2.mp4": None}),
    "dotted alone": (["trial 1.mp4"], {"trial 1.2.mp4": None, "trial 1.2": None, "trial 1.left.mp4": None}),
    "word after a dot": (["cam.mp4"], {"cam": "cam.mp4", "cam.left": None, "cam.en": "cam.mp4"}),
    "suffixes": (["a.mp4", "b.1.mp4"], {"a.labels": "a.mp4", "b.1.mp4.en-US": "b.1.mp4"}),
    "other folder": (["monday/cam.mp4"], {"monday/cam.mp4": "monday/cam.mp4", "tuesday/cam.mp4": None}),
    "other folder alone": (["monday/cam.mp4"], {"tuesday/cam.mp4": None}),
    "other folder without extension": (["monday/cam.mp4"], {"tuesday/cam": None}),
    "no language": (["cam.mp4"], {"cam": "cam.mp4", "cam.up": None}),
    "two suffixes": (["cam.mp4"], {"cam.left": None, "cam.right": None}),
    "two without extension": (["cam.mp4"], {"mon/cam": None, "tue/cam": None}),
    "two top folders": (["cam.mp4"], {"D:/mon/cam.mp4": None, "D:/tue/cam.mp4": None}),
    "two uploads": (["cam.mp4"], {"/data/upload/1/aaaaaaa1-cam.mp4": None, "/data/upload/1/bbbbbbb2-cam.mp4": None}),
    "upload and file": (["v/cam.mp4"], {"cam": "v/cam.mp4", "/data/upload/1/bbbbbbb2-cam.mp4": None}),
    "windows": (["mon/cam.mp4"], {"C:\\x\\mon\\cam.mp4": "mon/cam.mp4", "C:\\x\\tue\\cam.mp4": None}),
    "same tree": (["mon/a.mp4", "wed/b.mp4"], {"/x/mon/a.mp4": "mon/a.mp4", "/x/tue/b.mp4": None}),
    "folder exists": (["mon/a.mp4", "tue/b.mp4"], {"/x/tue/a.mp4": None}),
    "upper folder": (["s1/day/a.mp4"], {"/x/s1/day/a.mp4": "s1/day/a.mp4", "/x/s2/day/a.mp4": None}),
    "two for one file": (["cam.mp4"], {"mon/cam.mp4": None, "tue/cam.mp4": None}),
    "two in one tree": (["cam.mp4"], {"/x/mon/cam.mp4": None, "/x/tue/cam.mp4": None}),
    "two machines": (["a.mp4"], {"C:/Users/anna/a.mp4": "a.mp4", "C:/Users/ben/a.mp4": "a.mp4", "/x/a.mp4": "a.mp4"}),
    "root tells": (["cam.mp4"], {"site/cam.mp4": "cam.mp4", "tue/cam.mp4": None}),
    "date": (["cam.mp4"], {"20240131-cam.mp4": None, "/data/upload/1/12345678-cam.mp4": "cam.mp4"}),
    "letter case": (["cam.mp4", "b.mp4"], {"cam.mp4": "cam.mp4", "CAM.mp4": None, "B.MP4": "b.mp4"}),
    "extension": (["a.mp4", "b.mp4"], {"a.mp4": "a.mp4", "a.avi": None, "a.wav": "a.mp4", "b.avi": "b.mp4"}),
    "moved": (["v/a.mp4"], {"/home/me/a.mp4": "v/a.mp4", "a.mp4": "v/a.mp4"}),
    "upload": (["day 1 (2).mp4"], {"/data/upload/2/1f2e3d4c-day_1_2.mp4": "day 1 (2).mp4"}),
    "two uploads fit": (["a b.mp4", "x/a  b.mp4", "y/a b.mp4"], {"/data/upload/2/1f2e3d4c-a_b.mp4": None}),
    "activitynet": (["v_abc.mkv"], {"abc": "v_abc.mkv"}),
}


@pytest.mark.parametrize("case", NAMES)
def test_events_of_a_missing_video_go_to_no_other_file(case, read):
    videos, expected = NAMES[case]
    rows = "".join(f"{name},{at},{at + 1},x\n" for at, name in enumerate(expected))
    events, _, _ = read(HEADER + rows, videos, root="/data/site")
    assert [event[0] for event in events] == list(expected.values())


@pytest.mark.parametrize(
    ("name", "difference"),
    [
        ("/x/tuesday/cam.mp4", "in another folder"),
        ("cam.left", "with a shorter name"),
        ("CAM.mp4", "with another spelling"),
        ("cam.avi", "with another extension"),
        ("/data/upload/1/aaaaaaa1-cam.mp4", "without the prefix of an upload"),
        ("/x/monday/cam.mp4", "without the outer folders"),
        ("cam", None),
        ("./monday/cam.mp4", None),
        ("file:///data/site/monday/cam.mp4", None),
        ("/data/local-files/?d=monday/cam.mp4", None),
    ],
)
def test_a_file_that_differs_from_its_name_gets_a_note(name, difference, read):
    events, found, _ = read(f"{HEADER}{name},1,2,x\n", ["monday/cam.mp4"], root="/data/site")
    assert events == [("monday/cam.mp4", 1, 2, "x")]
    note = f"1 videos of the annotations are taken to be files {difference}: monday/cam.mp4 for {name}"
    assert [each for each in found.notes if "taken" in each] == ([note] if difference else [])


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        ({"video": "gone.mp4", "reference": "b.mp4"}, None),
        ({"reference": "b.mp4", "video": "gone.mp4"}, None),
        ({"video": "tuesday/b.mp4", "reference": "v/b.mp4"}, None),
        ({"video": "gone/b.mp4", "audio": "v/b.wav"}, "v/b.mp4"),
    ],
)
def test_a_task_falls_back_only_to_another_format_of_its_video(data, expected, read):
    task = {"data": data, "annotations": [{"result": [{"value": bark(2, 8)[0]}]}]}
    assert read({"x.json": [task]}, ["v/b.mp4"])[0] == [(expected, 2, 8, "bark")]


def test_an_empty_annotation_hides_events_only_as_ground_truth(read):
    marked = {"result": [{"value": bark(2, 8)[0]}]}
    firsts = {"a": {"result": []}, "b": {"result": [{"value": {"choices": ["ok"]}}]}, "c": {"ground_truth": True}}
    tasks = [{"data": {"video": f"{name}.mp4"}, "annotations": [first, marked]} for name, first in firsts.items()]
    events, _, seen = read({"x.json": tasks}, ["a.mp4", "b.mp4", "c.mp4"])
    assert (events, len(seen)) == ([("a.mp4", 2, 8, "bark"), ("b.mp4", 2, 8, "bark")], 3)


def test_the_report_has_missing_videos_duplicates_and_moments(tmp_path):
    write_media(tmp_path / "videos/monday/cam.mkv", pts_s=steady(20, fps=1))
    rows = ["monday/cam.mkv,1,6,fox"] * 2 + ["monday/cam.mkv,15.5,15.5,peck", "tuesday/cam.mkv,8,12,deer"]
    (tmp_path / "events.csv").write_text(HEADER + "\n".join(rows))
    options = {"annotations": tmp_path / "events.csv", "out": tmp_path / "clips.parquet", "bad_rows": "report"}
    report = gblend.Manifest.from_dataset("events", tmp_path / "videos", **options).report
    assert (report.missing, report.duplicates) == (("tuesday/cam.mkv",), ("monday/cam.mkv@1000-6000",))
    assert report.annotated == report.found + 3
    assert report.histogram["event"]["train"] == {"fox": 2, "none": 2}
    assert (tmp_path / "clips.events.csv").read_text().splitlines()[1:] == [
        "monday/cam.mkv,train,1.000,6.000,fox",
        "monday/cam.mkv,train,15.500,15.501,?",
    ]


def test_the_error_says_why_no_file_is_taken(tmp_path):
    write_media(tmp_path / "videos/cam.mkv", pts_s=steady(2, fps=1))
    (tmp_path / "events.csv").write_text(f"{HEADER}aaaaaaa1-cam.mkv,0,1,x\nbbbbbbb2-cam.mkv,1,2,x\n")
    with pytest.raises(gblend.InputError, match=r"cam\.mkv may as well be bbbbbbb2-cam\.mkv"):
        gblend.Manifest.from_dataset("events", tmp_path / "videos", annotations=tmp_path / "events.csv")


def bark(start_s, end_s):
    return [{"start": start_s, "end": end_s, "labels": ["bark"]}]


TASKS = [
    ({"video": "/data/upload/3/1a2b3c4d-yard.mp4"}, [bark(2.0, 8.0), bark(2.2, 8.1) + bark(20, 25)]),
    ({"video": "/data/upload/3/5e6f7a8b-waiting.mp4"}, []),
    ({"video": "/data/upload/3/5e6f7a8c-calm.mp4"}, [[]]),
    ({"video": "lane.mp4", "fps": 10}, [[{"ranges": [{"start": 101, "end": 150}], "timelinelabels": ["truck"]}]]),
]


def label_studio(form):
    full, short, of_storage = [], [], []
    for number, (data, annotations) in enumerate(TASKS, start=1):
        results = [{"result": [{"value": region} for region in regions]} for regions in annotations]
        full.append({"id": number, "data": data, "annotations": results})
        of_storage += [{**each, "task": {"id": number, "data": data}} for each in results]
        rows = [{"label": each, "annotation_id": at + 1, "lead_time": 2} for at, each in enumerate(annotations)]
        short += [{**data, "id": number, **row} for row in rows or [{"annotation_id": None}]]
    text = io.StringIO()
    writer = csv.DictWriter(text, ["video", "fps", "id", "label", "annotation_id", "lead_time"])
    writer.writeheader()
    writer.writerows({**row, "label": json.dumps(row["label"]) if row.get("label") else ""} for row in short)
    sparse = [{key: value for key, value in row.items() if value is not None} for row in short]
    return {"x.json": full, "min.json": short, "sparse.json": sparse, "s3.json": of_storage}.get(form, text.getvalue())


@pytest.mark.parametrize("form", ["x.json", "min.json", "sparse.json", "s3.json", "x.csv"])
def test_all_forms_of_label_studio_say_the_same(form, read):
    events, found, seen = read({form: label_studio(form)}, ["yard.mp4", "waiting.mp4", "calm.mp4", "lane.mp4"])
    assert events == [("yard.mp4", 2.0, 8.0, "bark"), ("lane.mp4", 10.0, 15.0, "truck")]
    assert seen == {"yard.mp4", "calm.mp4", "lane.mp4"}
    assert "1 further annotations" in " ".join(found.notes)
    assert form == "s3.json" or "not annotated yet" in " ".join(found.notes)


def test_the_flag_replaces_the_frame_rate_of_a_task_with_a_note(read):
    events, found, _ = read({"x.json": label_studio("x.json")}, ["lane.mp4"], frames_per_s=25.0)
    assert events[-1] == ("lane.mp4", 4.0, 6.0, "truck")
    assert "--frame-rate replaces" in found.notes[0]


def cvat(body, *names):
    tasks = "".join(f"<task><id>{name}</id><size>0</size><source>{name}.mp4</source></task>" for name in names)
    return f"<annotations><meta>{tasks}</meta>{body}</annotations>"


def test_videos_of_a_project_without_any_mark_are_left_out(read):
    track = '<track label="x" task_id="a"><box frame="5" outside="0"/><box frame="15" outside="1"/></track>'
    via = {
        "file": {"1": {"fname": "a.mp4"}, "2": {"fname": "b.mp4"}},
        "view": {"1": {"fid_list": [1]}, "2": {"fid_list": [2]}},
        "metadata": {"m": {"vid": "1", "z": ["1", "3"], "av": {"1": "x"}}},
    }
    for texts in ({"x.xml": cvat(track, "a", "b")}, {"x.json": via}):
        events, found, seen = read(texts, ["a.mp4", "b.mp4"])
        assert (events, seen) == ([("a.mp4", 1.0, 3.0, "x")], {"a.mp4"})
        assert "left out" in found.notes[0]


REPEATS = {
    "spellings": (HEADER + "a.mp4,3,9,x\n./a.mp4,3,9,x\na,3.0,9.0,x\n", [(3, 9)]),
    "nearly": (HEADER + "a.mp4,2.2,8.1,x\na.mp4,2,8,x\n", [(2.2, 8.1)]),
    "annotators": ("file,start,end,label,rater\na,2,8,x,1\na,4,9,x,2\na,20,22,x,2\n", [(2, 8)]),
    "files": ({"a.txt": "2\t8\tx\n", "all.csv": HEADER + "a.mp4,4,9,x\n"}, [(2, 8)]),
    "folders": ({"anna/a.txt": "2\t8\tx\n", "ben/a.txt": "3\t9\tx\n"}, [(2, 8)]),
    "two events": (HEADER + "a.mp4,2,8,x\na.mp4,4,9,x\na.mp4,9,12,x\n", [(2, 8), (4, 9), (9, 12)]),
    "two classes": (HEADER + "a.mp4,2,8,x\na.mp4,2,8,y\n", [(2, 8), (2, 8)]),
}


@pytest.mark.parametrize("case", REPEATS)
def test_an_event_counts_once(case, read):
    texts, spans = REPEATS[case]
    assert [event[1:3] for event in read(texts, ["a.mp4"])[0]] == spans


SUBJECTS = "file,start,end,label,Subject\na,1,5,x,A\n"
OF_USERS = "file,start,end,label,user\na,2,10,x,1\na,2,4,x,2\na,5,7,x,2\na,8,10,x,2\nb,1,3,x,2\n"


@pytest.mark.parametrize(
    ("texts", "spans", "note"),
    [
        (SUBJECTS + "a,1.2,5.1,x,B\n", [(1, 5), (1.2, 5.1)], "1 events overlap"),
        (SUBJECTS + "a,1.2,5.1,x,A\n", [(1, 5)], "1 events repeat"),
        (SUBJECTS + "a,1,5,x,B\n", [(1, 5)], "1 events repeat"),
        (OF_USERS, [(2, 10), (1, 3)], "3 events of further annotators"),
        ({"anna/a.txt": "2\t10\tx\n", "ben/a.txt": "2\t4\tx\n5\t7\tx\n5\t6\ty\n"}, [(2, 10), (5, 6)], "2 events are"),
        ({"1.csv": HEADER + "a,1,5,x\n", "2.csv": HEADER + "a,5,9,x\n"}, [(1, 5), (5, 9)], ""),
    ],
    ids=["two subjects", "one subject", "same times", "users", "files of annotators", "files of parts"],
)
def test_subjects_are_kept_and_annotators_are_chosen(texts, spans, note, read):
    events, found, _ = read(texts, ["a.mp4", "b.mp4"])
    assert [event[1:3] for event in events] == spans
    assert note in " ".join(found.notes)


PRESENCE = "file,start,end,label,present,split\na,1,2,x,1.0,train\n"


def test_a_video_whose_rows_all_deny_their_class_has_no_events(read):
    events, found, _ = read(PRESENCE + "b,1,2,x,NOT_PRESENT,val\nc,,,,,test\n", ["a.mp4", "b.mp4", "c.mp4"])
    assert (events, found.videos) == ([("a.mp4", 1, 2, "x")], {"a": "train", "b": "val", "c": "test"})


@pytest.mark.parametrize("cell", ["-1", "0.5", "10", "nein", ""])
def test_an_unknown_value_of_present_is_a_bad_row(cell, read):
    text = f"{PRESENCE}a,5,6,x,{cell},train\n"
    with pytest.raises(gblend.InputError, match=f"line 3: present must be .* got '{cell}'"):
        read(text, ["a.mp4"])
    events, found, _ = read(text, ["a.mp4"], bad_rows="report")
    assert (len(events), [(each.start_s, each.end_s) for each in found.unclear]) == (1, [(5, 6)])


def test_rows_that_deny_their_class_are_no_events(read):
    rows = [(0.96, 1.92, "a", "PRESENT"), (0.96, 1.92, "b", "NOT_PRESENT"), (1.92, 2.88, "a", "PRESENT")]
    rows += [(5, 6, "a", "UNCERTAIN"), (7, 8, "a", "false")]
    text = "segment_id\tstart_time_seconds\tend_time_seconds\tlabel\tpresent\n"
    text += "".join("\t".join(map(str, ("abcdefghijk_30000", *row))) + "\n" for row in rows)
    events, found, _ = read({"framed.tsv": text}, ["abcdefghijk_30000.mp4"])
    assert events == [("abcdefghijk_30000.mp4", 0.96, 2.88, "a")]
    assert [(each.start_s, each.end_s) for each in found.unclear] == [(5, 6)]
    assert "2 rows say that their class is not present, and are no events" in found.notes


def boris(total, *rows):
    lines = ["Observation id,Media file,Total length,Behavior,Start (s),Stop (s)"]
    return "\n".join(lines + [f"o1,{name}.mp4,{total},x,{start_s},{end_s}" for name, start_s, end_s in rows])


LENGTHS_S = {"a.mp4": 20.0, "b.mp4": 60.0}
RAVEN = "Selection\tView\tBegin Time (s)\tEnd Time (s)\t"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (boris(80, ("a", 2.2, 8.2), ("b", 25.4, 31.4)), [("a", 2.2, 8.2), ("b", 5.4, 11.4)]),
        (boris("20.0;60.0", ("b", 70, 75), ("a", 18, 23)), [("b", 50, 55), ("a", 18, 23), ("b", 0, 3)]),
        (boris(60, ("a", 2, 8), ("b", 3, 9)), [("a", 2, 8), ("b", 3, 9)]),
        (boris(60, ("b", 25, 31)), [("b", 25, 31)]),
        (f"{RAVEN}Begin File\tFile Offset (s)\tSpecies\n1\tS\t25\t31\tb.mp4\t5\tx\n", [("b", 5, 11)]),
    ],
    ids=["in turn", "across the cut", "two cameras", "one video", "raven"],
)
def test_times_that_run_through_videos_count_from_the_start_of_each(text, expected, read):
    assert [(path[0], start_s, end_s) for path, start_s, end_s, _ in read(text, LENGTHS_S)[0]] == expected


def test_tables_and_subtitles_are_about_the_video_with_their_name(read):
    texts = {
        "north.csv": "Gulls, counted in May\nstart,end,label\n2,8,gull\n",
        "south.Table.1.selections.txt": f"{RAVEN}Annotation\n1\tWaveform\t12\t19\ttern\n1\tSpectrogram\t12\t19\ttern\n",
        "gone.csv": "start,end,label\n1,2,gull\n",
        "a.vtt": "WEBVTT\n",
        "b.vtt": "WEBVTT - title\n\nNOTE nothing\n",
        "c.csv": "start,end,label\n",
        "d.csv": "file,start,end,class,probability\n",
        "e.json": "[]\n",
        "f.srt": "\ufeff\n",
        "waiting.json": [{"data": {"video": "waiting.mp4"}, "annotations": []}],
        "g.csv": HEADER + "g.mp4,,,\n",
    }
    videos = [f"{name}.mp4" for name in ("north", "south", *"abcdefg")]
    events, _, seen = read(texts, [*videos, "waiting.mp4"])
    assert events == [(None, 1, 2, "gull"), ("north.mp4", 2, 8, "gull"), ("south.mp4", 12, 19, "tern")]
    assert seen == {*videos, None}


def test_times_may_be_in_quotes(read):
    marks = [{"segment": ["4.5", "9.0"], "label": "jump"}, {"segment": ["soon", 9], "label": "jump"}]
    events, found, _ = read({"x.json": {"database": {"a": {"annotations": marks}}}}, ["a.mp4"], bad_rows="report")
    assert events == [("a.mp4", 4.5, 9.0, "jump")]
    assert "is not a start and an end in seconds" in found.bad[0].reason


def test_parts_of_elan_without_times_share_their_parent(read):
    def aligned(*spans):
        return "".join(
            f'<ANNOTATION><ALIGNABLE_ANNOTATION ANNOTATION_ID="{text}" '
            f'TIME_SLOT_REF1="{first}" TIME_SLOT_REF2="{last}">'
            f"<ANNOTATION_VALUE>{text}</ANNOTATION_VALUE></ALIGNABLE_ANNOTATION></ANNOTATION>"
            for first, last, text in spans
        )

    slots = "".join(
        f'<TIME_SLOT TIME_SLOT_ID="{at}"' + (f' TIME_VALUE="{ms}"/>' if ms else "/>")
        for at, ms in enumerate([6000, None, None, None, 6000, 9000, 15000])
    )
    symbolic = "".join(
        f'<ANNOTATION><REF_ANNOTATION ANNOTATION_ID="{text}" ANNOTATION_REF="unit" {previous}>'
        f"<ANNOTATION_VALUE>{text}</ANNOTATION_VALUE></REF_ANNOTATION></ANNOTATION>"
        for text, previous in (("two", 'PREVIOUS_ANNOTATION="one"'), ("one", ""))
    )
    text = f"""<ANNOTATION_DOCUMENT><TIME_ORDER>{slots}</TIME_ORDER>
        <TIER TIER_ID="half" PARENT_REF="phase">{aligned((0, 1, "up"), (1, 2, "on"))}</TIER>
        <TIER TIER_ID="unit">{aligned((0, 6, "unit"))}</TIER><TIER TIER_ID="gaze">{aligned((4, 5, "left"))}</TIER>
        <TIER TIER_ID="phase" PARENT_REF="unit">{aligned((0, 2, "raise"), (2, 3, "point"), (3, 6, "lower"))}</TIER>
        <TIER TIER_ID="word" PARENT_REF="unit">{symbolic}</TIER></ANNOTATION_DOCUMENT>"""
    events, _, _ = read({"a.eaf": text}, ["a.mp4"], tiers=["half", "phase", "word"])
    assert {label: (start_s, end_s) for _, start_s, end_s, label in events} == {
        **{"raise": (6, 9), "point": (9, 12), "lower": (12, 15)},
        **{"up": (6, 7.5), "on": (7.5, 9), "one": (6, 10.5), "two": (10.5, 15)},
    }


TEXTGRID = (
    'File type = "ooTextFile"\n"TextGrid"\n0 40 <exists> 2\n"IntervalTier" "voice" 0 40 1 5 12 "laugh"\n'
    '"TextTier" "accents" 0 40 1 7.5 "peak"\n'
)


def test_a_tier_of_points_is_skipped_with_a_note(read):
    events, found, _ = read({"a.TextGrid": TEXTGRID}, ["a.mp4"])
    assert events == [("a.mp4", 5, 12, "laugh")]
    assert "'accents' has points" in found.notes[0]
    with pytest.raises(gblend.InputError, match=r"'accents' has points.*--tiers"):
        read({"a.TextGrid": TEXTGRID}, ["a.mp4"], tiers=["accents"])


REFUSED = {
    "tags.xml": (cvat('<image id="1"><tag label="x"/></image>', "a"), "reads no tags"),
    "no tracks.xml": (cvat("", "a"), "reads no tags"),
    "via.csv": (
        '# Exported using VGG Image Annotator\n# CSV_HEADER = metadata_id,file_list\n"1",a\n',
        "project as JSON",
    ),
    "via2.csv": ("filename,file_size,region_shape_attributes\na.jpg,1,{}\n", "VIA 3"),
    "via2.json": ({"_via_settings": {}, "_via_img_metadata": {}}, "VIA 3"),
    "coco.json": ({"images": [], "categories": [], "annotations": [{"id": 1}]}, "COCO"),
    "elan.txt": ("gesture\t\t00:00:01.000\t1.0\t00:00:02.000\t2.0\twave\n", r"give the \.eaf file"),
    "a.aup3": ("SQLite format 3\0", "export the labels"),
    "a.ass": ("[Script Info]\nTitle: x\n", "SRT or WebVTT"),
    "x.boris": ({"project_format_version": "7.0", "observations": {}}, "aggregated events"),
    "tabular.csv": ("Observation id,o1\n\nTime,Media file,Behavior,Status\n1,a.mp4,x,START\n", "aggregated events"),
    "predicted.json": ([{"data": {"video": "a.mp4"}, "predictions": []}], "not annotated yet"),
    "events.csv": ("start,end,label\n1,2,x\n", "no video is called 'events'; add a column"),
    "first lacks rows.csv": (boris(80, ("b", 25, 31)), "where b.mp4 begins is not known"),
    "one is missing.csv": (boris(80, ("gone", 2, 3), ("b", 25, 31)), "where b.mp4 begins is not known"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_form_that_is_not_read_names_the_one_that_is(name, read):
    text, remedy = REFUSED[name]
    with pytest.raises(gblend.InputError, match=remedy):
        read({name: text}, LENGTHS_S)
