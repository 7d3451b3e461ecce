"""A dataset that is cut to some classes, which keep their numbers."""

import pytest

import gblend as gb

ID = "abcdefghijk"
EPIC = "narration_id,participant_id,video_id,start_timestamp,stop_timestamp,verb,verb_class,noun,noun_class"
SUBSETS = {
    "ucf101": ("v_row_g01_c01", {"annotations": "row/v_row_g01_c01.avi 9", "classInd": "3 ski\n9 row"}),
    "sports1m": (ID, {"annotations": f"{ID} 9", "classes": "9,row\n3,ski"}),
    "kinetics": (
        f"{ID}_000000_000010",
        {"annotations": f"label,youtube_id,time_start,time_end\nrow,{ID},0,10", "classes": '{"row": 9, "ski": 3}'},
    ),
    "audioset": (
        ID,
        {
            "annotations": f'# YTID, start_seconds, end_seconds, positive_labels\n{ID}, 0.000, 10.000, "/m/b"',
            "classes": "index,mid,display_name\n3,/m/a,ski\n9,/m/b,row",
        },
    ),
    "epic-kitchens": (
        "P01_01",
        {
            "annotations": f"{EPIC}\nP01_01_0,P01,P01_01,00:00:00.00,00:00:02.00,row,9,boat,5",
            "verbs": "id,key\n3,ski\n9,row",
            "nouns": "id,key\n5,boat",
        },
    ),
}


@pytest.mark.parametrize("source", SUBSETS)
def test_the_numbers_of_a_class_list_may_have_gaps(tmp_path, source):
    video, texts = SUBSETS[source]
    (tmp_path / f"{video}.mp4").touch()
    files = {name: tmp_path / f"{name}.txt" for name in texts} | {"annotations": tmp_path / "train.txt"}
    for name, text in texts.items():
        files[name].write_text(text)
    if source == "ucf101":
        files = {"annotations": [files["annotations"].rename(tmp_path / "trainlist01.txt"), files["classInd"]]}
    manifest = gb.Manifest.from_dataset(source, tmp_path, **files)
    task = manifest.tasks[0]
    assert task.classes == ("ski", "row")
    assert manifest.table[task.column][0].as_py() in (1, [1])


@pytest.mark.parametrize("classes", [("100 m sprint", "3 point shot"), ("point shot", "m sprint")])
def test_the_labels_tell_whether_a_number_is_a_part_of_a_name(tmp_path, classes):
    (tmp_path / f"{ID}_000000_000010.mp4").touch()
    files = {"annotations": tmp_path / "train.csv", "classes": tmp_path / "classes.txt"}
    files["annotations"].write_text(f"label,youtube_id,time_start,time_end\n{classes[0]},{ID},0,10")
    files["classes"].write_text("100 m sprint\n3 point shot")
    assert gb.Manifest.from_dataset("kinetics", tmp_path, **files).tasks[0].classes == classes
