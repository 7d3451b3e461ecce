"""Annotation files and folders as people have them. Those of public datasets have made-up rows."""

import io
import zipfile

TWO = ["kitchen/one.mp4", "kitchen/two.mp4"]
IDS = [f"video-{number:05}" for number in range(10)]


def case(command, media, **files):
    """Return what follows ``gblend manifest``, the names of the media, and by flag a file's name and contents."""
    return command, media, files


def table(text, media=TWO, name="clips.csv"):
    return case("csv", media, annotations=(name, text))


def paths(first, second, media=TWO):
    return table(f"path,split,label\n{first},train,dog\n{second},val,cat\n", media)


def times(columns, first, second):
    return table(f"path,split,label,{columns}\n{TWO[0]},train,dog,{first}\n{TWO[1]},val,cat,{second}\n")


def json_lines(name, second_label):
    rows = zip(TWO, ("train", "val"), ('"dog"', second_label), strict=True)
    return table("".join(f'{{"path": "{p}", "split": "{s}", "label": {label}}}\n' for p, s, label in rows), name=name)


def folder(*patterns, more=()):
    return case("folder", [*(pattern.format(number) for pattern in patterns for number in range(4)), *more])


def rows_of(header, row):
    return header + "".join(row.format(number=number, id=name) for number, name in enumerate(IDS))


def kinetics(id_column, **files):
    text = rows_of(f"label,{id_column},time_start,time_end,split\n", "walking,{id},1,11,validate\n")
    return case("kinetics", [f"{name}_000001_000011.mp4" for name in IDS], annotations=("validate.csv", text), **files)


def audioset(suffix, header, row):
    return case(
        "audioset",
        [name + suffix for name in IDS],
        annotations=("eval_segments.csv", rows_of(header, row)),
        classes=("class_labels_indices.csv", 'index,mid,display_name\n0,/m/0a,"Hum"\n1,/m/0b,"Knock, tap"\n'),
    )


def epic(lengths):
    header = "uid,participant_id,video_id,start_timestamp,stop_timestamp,verb,verb_class,noun,noun_class\n"
    row = "{number},P07,P07_18,00:00:0{number}.20,00:00:0{number}.60,lift,0,brick,0\n"
    return case(
        "epic-kitchens",
        ["P07_18.MP4"],
        annotations=("epic_train.csv", rows_of(header, row)),
        verbs=("verbs.csv", "verb_id,class_key\n0,lift\n1,drop\n"),
        nouns=("nouns.csv", "noun_id,class_key\n0,brick\n"),
        video_info=("epic_lengths.csv", lengths),
    )


def workbook():
    stored = io.BytesIO()
    with zipfile.ZipFile(stored, "w") as archive:
        archive.writestr("[Content_Types].xml", "<Types/>")
        archive.writestr("xl/workbook.xml", "<workbook/>")
    return stored.getvalue()


CASES = {
    "csv_absolute": paths(*(f"@ROOT@/videos/{name}" for name in TWO)),
    "csv_backslash": paths("kitchen\\one.mp4", "kitchen\\two.mp4"),
    "csv_dot_slash": paths(*(f"./{name}" for name in TWO)),
    "csv_ending_case": paths(*TWO, media=["kitchen/one.MP4", "kitchen/two.MP4"]),
    "csv_file_name_decomposed": paths("Caf\u00e9.mp4", TWO[1], media=["Cafe\u0301.mp4", TWO[1]]),
    "csv_float_labels": table(
        "path,split,label\n" + "".join(f"{number}.mp4,train,{number}.0\n" for number in range(11)) + "11.mp4,val,\n",
        [f"{number}.mp4" for number in range(12)],
    ),
    "csv_label_two_spellings": table(f"path,split,label\n{TWO[0]},train,caf\u00e9\n{TWO[1]},val,cafe\u0301\n"),
    "csv_semicolons": table(f"path;split;label;start;end\n{TWO[0]};train;dog;0,5;2,25\n{TWO[1]};val;cat;3;4,5\n"),
    "csv_start_duration": times("start,duration", "2,5", "3,7"),
    "csv_start_frame": times("start_frame,end_frame", "25,75", "50,100"),
    "csv_start_ms": times("start_ms,end_ms", "2000,5000", "3000,7000"),
    "csv_start_stop": times("start,stop", "2,5", "3,7"),
    "json_lines_named_json": json_lines("clips.json", '"cat"'),
    "jsonl_nan_label": json_lines("clips.jsonl", "NaN"),
    "xlsx": table(workbook(), name="clips.xlsx"),
    "folder_camcorder": case(
        "folder", ["dance/00001.MTS", "dance/old phone.3gp", "dance/a.mp4", "run/VTS_01_1.VOB", "run/b.mp4"]
    ),
    "folder_class_then_split": folder("dog/train/{}.mp4", "dog/val/{}.mp4", "cat/train/{}.mp4", "cat/val/{}.mp4"),
    "folder_endings": folder("dog/{}.3gp", "cat/{}.mp4", "cow/{}.MTS"),
    "folder_macos_zip": folder(
        "dog/{}.mp4", "cat/{}.mp4", more=["dog/._0.mp4", "cat/._1.mp4", "__MACOSX/dog/._0.mp4", "__MACOSX/cat/._1.mp4"]
    ),
    "folder_one_level_too_high": folder("UCF-101/dog/{}.mp4", "UCF-101/cat/{}.mp4"),
    "folder_audio_beside_video": case(
        "folder", [f"{stem}.{suffix}" for stem in ("dog/1", "dog/2", "cat/3") for suffix in ("mp4", "wav")]
    ),
    "folder_ucf": folder(
        *(f"{name}/v_{name}_g0{group}_c0{{}}.mp4" for name in ("Archery", "Biking") for group in range(1, 6))
    ),
    "kinetics_classes_with_header": kinetics(
        "youtube_id", classes=("label_map.txt", "name\njumping\nrunning\nwalking\n")
    ),
    "kinetics_header_case": kinetics("Youtube_ID"),
    "audioset_index_column": audioset(
        ".wav", ",YTID,start_seconds,end_seconds,positive_labels\n", '{number},{id},30.000,40.000,"/m/0a,/m/0b"\n'
    ),
    "audioset_opus": audioset(
        ".opus", "# YTID, start_seconds, end_seconds, positive_labels\n", '{id}, 30.000, 40.000, "/m/0a,/m/0b"\n'
    ),
    "epic_info_quoted": epic('"video_id","duration","fps","resolution"\n"P07_18","12.5","25","320x240"\n'),
    "epic_wrong_length": epic("video,resolution,duration,fps\nP07_18,320x240,0.667,25\n"),
    "sports1m_mids": case(
        "sports1m",
        [f"{name}.mp4" for name in IDS],
        annotations=("test_partition.txt", rows_of("", "https://www.youtube.com/watch?v={id} {number}\n")),
        classes=("sports_mids.txt", rows_of("", "/m/0{number},sport {number}\n")),
    ),
}
