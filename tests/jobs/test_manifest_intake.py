"""Annotation files and folders that are easy to misread, to refuse or to explain badly."""

import pyarrow.parquet as pq
import pytest

from gblend.jobs.cli import main
from gblend.schemas.task import decode_tasks
from tests.support.intake_cases import CASES


@pytest.fixture
def make(tmp_path, monkeypatch, capsys):
    """Return a function that runs a case. It returns its rows with class names, or the error, and the report."""

    def run(case):
        command, media, files = CASES[case]
        for name in media:
            (tmp_path / "videos" / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "videos" / name).touch()
        words = [command]
        for flag, (name, text) in files.items():
            (tmp_path / name).write_bytes(
                text if isinstance(text, bytes) else text.replace("@ROOT@", str(tmp_path)).encode()
            )
            words += [f"--{flag.replace('_', '-')}", name]
        monkeypatch.chdir(tmp_path)
        out = tmp_path / "clips.parquet"
        status = main(["manifest", *words, "--videos", str(tmp_path / "videos"), "--out", str(out)])
        logged = capsys.readouterr()
        if status:
            return logged.err, logged.out
        table = pq.read_table(out)
        rows = table.to_pylist()
        for task in decode_tasks(table.schema.metadata, what=case):
            for row in rows:
                code = row[task.column]
                row["label"] = [task.classes[each] for each in code] if isinstance(code, list) else code
                row["label"] = task.classes[code] if isinstance(code, int) else row["label"]
                row["code"] = code
        return rows, logged.out

    return run


def spans(rows):
    return [(row["start_s"], row["end_s"]) for row in rows]


@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ("csv_start_stop", [(2, 5), (3, 7)]),
        ("csv_start_duration", [(2, 7), (3, 10)]),
        ("csv_start_ms", [(2, 5), (3, 7)]),
        ("csv_semicolons", [(0.5, 2.25), (3, 4.5)]),
    ],
)
def test_times_are_read_in_their_unit(make, case, expected):
    assert spans(make(case)[0]) == expected


@pytest.mark.parametrize(
    "case",
    ["csv_absolute", "csv_backslash", "csv_dot_slash", "csv_file_name_decomposed", "json_lines_named_json"],
)
def test_both_clips_are_found(make, case):
    assert [row["split"] for row in make(case)[0]] == ["train", "val"]


def test_a_file_with_another_letter_case_is_a_hint(make):
    assert "there is kitchen/one.MP4" in make("csv_ending_case")[0]


def test_whole_numbers_with_a_point_are_whole_numbers(make):
    labels = [(row["label"], row["code"]) for row in make("csv_float_labels")[0]]
    assert labels == [*((str(number), number) for number in range(11)), (None, None)]


def test_a_missing_value_is_no_class(make):
    assert [row["label"] for row in make("jsonl_nan_label")[0]] == ["dog", None]


def test_two_spellings_of_a_word_are_one_class(make):
    assert {row["label"] for row in make("csv_label_two_spellings")[0]} == {"caf\u00e9"}


def test_a_workbook_is_refused_with_what_to_save_it_as(make):
    assert "clips.xlsx is a spreadsheet" in make("xlsx")[0]


def test_a_header_of_a_class_list_is_no_class(make):
    rows, _ = make("kinetics_classes_with_header")
    assert (rows[0]["label"], rows[0]["code"]) == ("walking", 2)


def test_column_names_of_official_files_may_differ_in_letter_case(make):
    assert len(make("kinetics_header_case")[0]) == 10


def test_a_class_list_in_another_order_than_the_annotations_is_refused(make):
    assert (
        "sports_mids.txt has the classes in another order than the annotations; take labels.txt"
        in (make("sports1m_mids")[0])
    )


@pytest.mark.parametrize("case", ["audioset_opus", "audioset_index_column", "epic_info_quoted"])
def test_every_row_of_the_annotations_is_found(make, case):
    assert len(make(case)[0]) == 10


def test_frame_numbers_are_refused_as_such(make):
    assert "has frame or sample numbers in 'start_frame', and gblend needs seconds" in make("csv_start_frame")[0]


def test_a_wrong_length_of_a_video_is_blamed_on_its_list(make):
    assert "video P07_18, which lasts 0.667 s according to epic_lengths.csv" in make("epic_wrong_length")[0]


def test_recordings_of_cameras_and_phones_are_media(make):
    rows, _ = make("folder_endings")
    assert sorted(row["label"] for row in rows) == ["cat"] * 4 + ["cow"] * 4 + ["dog"] * 4


def test_resource_forks_of_macos_are_no_clips(make):
    rows, report = make("folder_macos_zip")
    assert (len(rows), {row["label"] for row in rows}) == (8, {"cat", "dog"})
    assert "files that are not media: hidden 4" in report


def test_audio_beside_a_video_is_no_clip_of_its_own(make):
    rows, report = make("folder_audio_beside_video")
    assert sorted(row["uri"] for row in rows) == ["cat/3.mp4", "dog/1.mp4", "dog/2.mp4"]
    assert "3 of 3 clips have an audio file" in report


def test_a_root_above_the_right_one_is_an_error_that_names_the_right_one(make):
    assert (
        "its folders cat, dog are classes, name the folder UCF-101 in it instead"
        in (make("folder_one_level_too_high")[0])
    )


def test_splits_below_the_classes_are_kept(make):
    assert all(f"/{row['split']}/" in row["uri"] for row in make("folder_class_then_split")[0])


def test_clips_of_one_source_video_stay_in_one_split(make):
    splits = {}
    for row in make("folder_ucf")[0]:
        splits.setdefault(row["uri"][:-8], set()).add(row["split"])
    assert {len(each) for each in splits.values()} == {1}
    assert set.union(*splits.values()) == {"train", "val", "test"}


def test_all_files_of_a_camcorder_are_found(make):
    assert len(make("folder_camcorder")[0]) == 5
