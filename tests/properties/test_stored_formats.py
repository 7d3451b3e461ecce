"""Ledger notes, range indexes and the decoder's messages are read back, and damaged ones are refused."""

import io
import json
import zlib
from contextlib import suppress
from dataclasses import asdict
from typing import get_args

import pyarrow as pa
from hypothesis import example, given, strategies as st

from gblend.pipelines.decoding.clip_types import AudioFile, ClipFailure, ClipRequest, DecodeJob, SourceRequest
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.decoding.subprocess_pipe import LENGTH, ChildDiedError, pack_json, request_from_json
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FeatureSpec
from gblend.schemas.clip_notes import ClipNote, ClipNoteKind
from gblend.storage.range_index import is_index_of, make_range_index, parse_range_index
from gblend.storage.upgrades import notes_by_row, with_notes
from tests.support.strategies import edited

AMOUNTS = st.none() | st.floats(0, 1e9)
NOTES = st.builds(
    ClipNote,
    what=st.text() | st.text("12 ;:.s") | st.just("no audio"),
    kind=st.sampled_from(get_args(ClipNoteKind)),
    amount=AMOUNTS,
    unit=st.sampled_from(["", "s"]),
)


@given(st.lists(st.lists(NOTES, max_size=3).map(tuple), min_size=1, max_size=3), st.sampled_from(["ok", "failed"]))
def test_ledger_notes_are_read_back_whatever_their_wording(rows, status):
    messages = pa.array(["; ".join(map(str, notes)) if notes else None for notes in rows], pa.string())
    ledger = pa.table({"message": messages, "status": [status] * len(rows)})
    written = {row: notes for row, notes in enumerate(rows) if notes}
    assert notes_by_row(with_notes(ledger, written)) == written


@given(st.lists(st.lists(st.binary(), max_size=4), max_size=4), st.data())
def test_a_range_index_finds_every_image_and_any_damage_of_its_own(clips, data):
    file, schema = io.BytesIO(), pa.schema({"clip_id": pa.string(), "frames": pa.list_(pa.large_binary())})
    with pa.ipc.new_file(file, schema) as writer:
        for at, images in enumerate(clips):
            writer.write_batch(pa.record_batch([[str(at)], [images]], schema=schema))
    file.seek(0)
    index, sha256 = make_range_index(file)
    rows, stored_schema = parse_range_index(pa.py_buffer(index))
    assert stored_schema == schema
    for row, images in zip(rows.to_pylist(), clips, strict=True):
        file.seek(row["data_start"])
        assert [file.read(size) for size in row["image_bytes"] or ()] == images
        assert row["crc32"] == [zlib.crc32(file.getvalue()[row["start"] : row["end"]])]
    at = data.draw(st.integers(0, len(index) - 1))
    flipped = index[:at] + bytes([index[at] ^ data.draw(st.integers(1, 255))]) + index[at + 1 :]
    assert [is_index_of(each, sha256) for each in (index, flipped, index[:at])] == [True, False, False]


class Received(DecoderClient):
    """A client whose decoder has sent some bytes, and has ended."""

    def __init__(self, sent):
        super().__init__()
        self.pipe = io.BytesIO(sent)

    def read(self, size, timeout_s):
        if len(data := self.pipe.read(size)) < size:
            raise ChildDiedError("it closed its output")
        return bytearray(data)


CLIPS = st.lists(st.builds(ClipRequest, clip_id=st.text(), start_s=AMOUNTS, end_s=AMOUNTS), max_size=3).map(tuple)
PATHS = st.text(st.characters(codec="utf-8") | st.just("\udce9"))  # How Python has a byte that is not UTF-8.


@given(
    st.builds(
        SourceRequest,
        entry=PATHS.map(MediaRoot(url="videos", follow_links=True, frame_rate_hz=25.0).entry),
        clips=CLIPS,
        modalities=st.just(("rgb",)),
        audio=st.none() | st.builds(AudioFile),
    )
)
def test_a_request_reaches_the_decoder(sent):
    assert request_from_json(Received(pack_json(asdict(sent))).read_json(1.0)) == sent


RESPONSES = [
    {"index": 0, "failure": asdict(ClipFailure(stage="open", reason="unreadable", message="no video"))},
    {"index": 0, "presence": {}, "notes": [{"what": "gaps", "amount": 1}], "batches": []},
    {"index": 0, "presence": {}, "notes": [], "batches": [["rgb", 8]]},
]


@given(st.sampled_from(RESPONSES).map(json.dumps).flatmap(edited).map(str.encode), st.binary(min_size=8))
@example(json.dumps(RESPONSES[0] | {"index": -1}).encode(), b"")
@example(json.dumps(RESPONSES[2]).encode(), bytes(8))
def test_any_response_is_a_result_for_a_requested_clip_or_ends_the_decoder(head, body):
    request = SourceRequest(
        entry=MediaRoot().entry("a.mp4"),
        clips=(ClipRequest(clip_id="a", start_s=None, end_s=None),),
        modalities=("rgb",),
    )
    client, job = Received(LENGTH.pack(len(head)) + head + body), DecodeJob(features=FeatureSpec())
    with suppress(ChildDiedError):
        assert client._read_result(client.read_json(1.0), request, job, 1.0).index == 0
