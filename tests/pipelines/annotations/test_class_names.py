import json

import pytest

from gblend.pipelines.annotations.class_names import class_list, class_notes
from gblend.pipelines.sources import kinetics, sports1m, vggsound
from gblend.schemas.task import Task

NAMES = ("abseiling", "air drumming", "playing cards, poker", "3 point shot")


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(NAMES),
        "# classes\n" + "\n".join(NAMES),
        "Name\r\n" + "\r\n".join(NAMES),
        "\n".join(f'"{name}"' for name in NAMES),
        "\n".join(f"{number} {name}" for number, name in enumerate(NAMES)),
        "\n".join(f"{number}\t{name}" for number, name in enumerate(NAMES, start=1)),
        "id,name\n" + "\n".join(f'{number},"{name}"' for number, name in reversed(list(enumerate(NAMES)))),
        "label;index\n" + "\n".join(f"{name};{number}" for number, name in enumerate(NAMES)),
        json.dumps(NAMES),
        json.dumps({name: number for number, name in enumerate(NAMES)}, indent=1),
        json.dumps({str(number): name for number, name in enumerate(NAMES)}),
    ],
    ids=[
        "plain",
        "comment",
        "header",
        "quotes",
        "0-based",
        "1-based",
        "csv",
        "semicolons",
        "list",
        "map",
        "inverse map",
    ],
)
def test_every_form_of_a_class_list_gives_the_same_names(text):
    assert class_list(text, what="classes") == NAMES


@pytest.mark.parametrize("names", [("level 1", "level 2"), ("10", "20"), ("3 point shot", "yoga"), ("100 m", "200 m")])
def test_numbers_that_belong_to_names_stay(names):
    assert class_list("\n".join(names), what="classes") == names


def test_the_official_order_of_sports1m_is_required(official):
    names = official("sports1m/labels.txt").split("\n")
    expected = sports1m.read_classes("\n".join(names), what="labels.txt")
    assert len(expected) == 487
    assert sports1m.read_classes("\n".join(["Sport", *names]), what="labels.txt") == expected
    for other in (sorted(names), names[::-1]):
        with pytest.raises(ValueError, match=r"another order than the annotations; take labels.txt"):
            sports1m.read_classes("\n".join(other), what="mine.txt")


def test_a_label_that_is_written_otherwise_in_the_class_list_comes_with_it():
    text = "label,youtube_id,time_start,time_end,split\nair drumming,aaaaaaaaaaa,0,10,train\n"
    with pytest.raises(ValueError, match="label 'air drumming' is not in the class list; there is 'air_drumming'"):
        kinetics.parse({"k.csv": text}, classes=("abseiling", "air_drumming"))


def test_classes_that_occur_in_no_row_are_noted():
    text = "label,youtube_id,time_start,time_end,split\nyoga,aaaaaaaaaaa,0,10,train\n"
    annotations = kinetics.parse({"k.csv": text}, classes=("Kinetics classes", "yoga"))
    assert annotations.notes == ("1 of the 2 classes in the list occur in no row: Kinetics classes",)


def test_a_header_in_the_class_list_of_vggsound_is_no_class():
    assert vggsound.read_classes("class,count,group\nyodelling,9,people\n", what="stat.csv") == ("yodelling",)


@pytest.mark.parametrize(
    ("classes", "is_joined"),
    [(("dog#cat", "cow"), True), (("a", "b", "a#b"), True), (("3#5", "4"), True), (("C#", "F#m", "take #2"), False)],
)
def test_labels_that_a_hash_sign_joins_get_a_note(classes, is_joined):
    notes = class_notes(Task(name="x", kind="single", classes=classes), {})
    assert any("is taken as one class" in note for note in notes) == is_joined
