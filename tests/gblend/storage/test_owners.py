"""An attempt writes only as long as its owner file exists."""

import subprocess
import sys
from pathlib import Path

import pytest

from gblend.errors import JobError
from gblend.runs.checkpoints import save_state
from gblend.storage.files import ReplacedError, Store, writing_as
from gblend.storage.outputs import claim_of, claim_output, new_owner, revoke


@pytest.fixture(params=["disk", pytest.param("bucket", marks=pytest.mark.slow)])
def out(request, tmp_path):
    return str(tmp_path / "out") if request.param == "disk" else f"s3://{request.getfixturevalue('s3_bucket')}/out"


@pytest.mark.guarantee("same-nodes")
def test_a_replaced_attempt_changes_nothing(out):
    store = Store(out)
    changes = [
        lambda: store.put("history", b"stale"),
        lambda: store.write("new/file", b"stale"),
        lambda: store.remove("history"),
        lambda: store.move("history", "moved"),
        lambda: save_state({}, f"{out}/state/1/shared.pt"),
    ]
    with claim_output(out), new_owner(claim_of(f"{out}/run")) as owner, writing_as(owner):
        store.put("history", b"right")
        with pytest.raises(ReplacedError), store.publish(["history"]) as paths:  # noqa: PT012
            Path(paths["history"]).write_bytes(b"begun before")
            revoke(owner)
        for change in changes:
            with pytest.raises(ReplacedError):
                change()
    assert (store.entries(), store.read("history")) == ({"history": "file"}, b"right")


KILLED_JOB = """
import os, sys
from gblend.storage.outputs import claim_of, claim_output, new_owner
with claim_output(sys.argv[1]), new_owner(claim_of(sys.argv[1])) as owner:
    print(owner, flush=True)
    os._exit(0)
"""


def test_the_next_job_stops_the_workers_of_a_killed_one(out):
    owner = subprocess.check_output([sys.executable, "-c", KILLED_JOB, out], text=True).strip()
    with claim_output(out), writing_as(owner), pytest.raises(ReplacedError):
        Store(out).put("history", b"stale")


def test_no_attempt_begins_after_its_job(tmp_path):
    with claim_output(str(tmp_path)):
        claim = claim_of(str(tmp_path))
    with pytest.raises(JobError, match="lost its claim"), new_owner(claim):
        pass
    assert not list(tmp_path.iterdir())


def test_other_attempts_and_claims_of_the_job_leave_an_owner_alone(tmp_path):
    out = str(tmp_path)
    with claim_output(out), new_owner(claim_of(out)) as owner:
        with claim_output(out), new_owner(claim_of(out)):
            assert claim_of(f"{out}-beside") is None
        with writing_as(owner):
            Store(out).put("history", b"right")
