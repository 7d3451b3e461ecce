"""Two tasks of tiny clips with the heads of both, and tasks of which every fourth clip has no label."""

from dataclasses import replace

from gblend.schemas import Task
from gblend.schemas.heads import head_names
from tests.support.tiny import EVENT, MODALITIES, NOUN, VERB

BRANCHES = (*MODALITIES, "fused")
TWO = (VERB, NOUN)
HEADS = head_names(("verb", "noun"), BRANCHES)

SOME = Task(name="unlabelled", kind="single", classes=("x", "y"))
SOME_EVENTS = replace(EVENT, name="event-unlabelled")
