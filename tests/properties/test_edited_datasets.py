"""After any edits, a dataset equals one that was built at once, clip by clip and in what a run derives from it.

Lost files and copies are edits too. No job takes an intact byte from a clip, with or without the videos.
"""

import os
import random
import shutil
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.data.annotations import is_usable_table
from gblend.storage.dataset_files import read_dataset_info
from tests.support import damaged_datasets as harm
from tests.support.cases import seeds
from tests.support.edited_datasets import LEVELS, ON_FEATURES, WORDS, Collection, decoded_files, files_in, read_clips
from tests.support.one_process import write_in_one_process

EDITS_PER_HISTORY = 10


class History:
    """The edits that people make. After each, `update` does what gblend's messages ask for."""

    def __init__(self, root, seed, *, has_videos):
        self.clips = Collection(root, has_videos=has_videos, sizes=(9, 4, 4))
        self.random, self.removed, self.damaged = random.Random(seed), {}, set()
        self.embeds = has_videos and seed % 3 > 0
        self.has_column = self.transcribes = False

    def some(self):
        """Return a clip that its split can do without."""
        sizes = Counter(row["split"] for clip, row in self.clips.rows.items() if clip not in self.damaged)
        spare = [clip for clip, row in self.clips.rows.items() if sizes[row["split"]] > 3 and clip not in self.damaged]
        return self.random.choice(spare) if spare else self.clips.add()

    def edit_add(self):
        for _ in range(self.random.randint(1, 3)):
            split, length_s = self.random.choice(["train", "val", "test"]), self.random.choice([0.3, 0.4, 0.6])
            self.clips.add(split, length_s=length_s)

    def edit_remove(self):
        clip = self.some()
        self.removed[clip] = self.clips.remove(clip)

    def edit_withdraw(self):
        self.clips.remove(self.some(), with_file=True)

    def edit_add_an_odd_clip_by_mistake(self):
        odd = self.clips.add(length_s=1.5, **({} if self.clips.has_videos else {"depth": np.float32([1, 2])}))
        self.clips.add()
        self.update()
        self.clips.remove(odd, with_file=True)

    def edit_return(self):
        self.clips.rows |= self.removed
        self.removed = {}

    def edit_replace(self):
        self.clips.write(self.some(), length_s=self.random.choice([0.4, 0.5]))

    def edit_replace_a_removed_clip(self):
        row = self.clips.rows[clip := self.some()]
        self.clips.remove(clip)
        self.update()
        self.clips.rows[clip] = row
        self.clips.write(clip)

    def edit_relabel(self):
        self.clips.rows[self.some()]["label"] = self.random.choice(["day", "night", "dusk"])

    def edit_move(self):
        self.clips.rows[self.some()]["split"] = self.random.choice(["train", "val", "test"])

    def edit_span(self):
        if self.clips.has_videos:
            self.clips.rows[self.some()] |= {"start": 0.0, "end": self.random.choice([0.2, 0.3])}

    def edit_mistype_a_span(self):
        if self.clips.has_videos:
            row = self.clips.rows[clip := self.some()]
            self.clips.rows["clip99"] = row | {"id": "clip99", "start": 10.0, "end": 11.0}
            self.update()
            del self.clips.rows["clip99"]
            self.clips.write(clip)

    def edit_add_a_damaged_file(self):
        self.damaged.add(clip := self.clips.add())
        self.clips.file(clip).write_bytes(b"the upload broke off")

    def edit_repair(self):
        while self.damaged:
            self.clips.write(self.damaged.pop())

    def edit_sort(self):
        self.clips.rows = dict(self.random.sample(list(self.clips.rows.items()), len(self.clips.rows)))

    def edit_add_a_modality(self):
        self.clips.modalities += tuple(name for name in ("logmel", "flow") if name not in self.clips.modalities)[:1]

    def edit_change_the_frame_rate(self):
        self.clips.rgb = replace(self.clips.rgb, fps=30.0 - self.clips.rgb.fps)

    def edit_embed(self):
        self.embeds = self.clips.has_videos

    def edit_transcribe(self):
        if self.clips.has_videos and not self.transcribes:
            self.transcribes = True
            self.clips.modalities += ("waveform",)

    def edit_column(self):
        self.has_column = True

    def edit_copy(self):
        """Move the files and the dataset to another disk, which gives all of them a new time."""
        for folder in self.random.sample([self.clips.media, self.clips.data], 2):
            shutil.copytree(folder, self.clips.root / "copy", copy_function=shutil.copyfile)
            shutil.rmtree(folder)
            os.rename(self.clips.root / "copy", folder)

    def edit_join_shards(self):
        """Decode further clips elsewhere, and copy their shards into the dataset."""
        rows, self.clips.rows = self.clips.rows, {}
        self.clips.add(), self.clips.add()
        self.clips.store(other := self.clips.root / f"other{self.clips.written}")
        self.clips.rows = rows | self.clips.rows
        (other / "train/00000").rename(self.clips.data / f"train/{self.clips.written:03}00")

    def edit_redo(self):
        self.update(on_change="redo")

    def edit_erase(self):
        self.edit_withdraw()
        self.update(erase_removed=True)
        stored = b"".join(decoded_files(files_in(self.clips.data)).values())
        numbers = (number for number in range(self.clips.written) if f"clip{number:02}" not in self.clips.rows)
        assert not [name for n in numbers for name in (f"clip{n:02}", f"file{n:02}") if name.encode() in stored]

    def edit_delete_a_file(self):
        self.damage(harm.delete)

    def edit_cut_a_file(self):
        self.damage(harm.cut)

    def edit_zero_a_block(self):
        self.damage(partial(harm.zero_a_block, at=self.random.random()))

    def edit_copy_over_an_earlier_state(self):
        mirror = self.clips.root / "mirror"
        harm.sync(self.clips.data, mirror)
        others = self.random.choices([self.edit_replace, self.edit_erase, self.edit_add], k=self.random.randint(0, 2))
        for edit in (*others, self.edit_replace):
            if self.random.random() < 0.3:
                harm.sync(self.clips.data, mirror)
            edit()
            self.update()
        before = harm.stored_rows(self.clips.data)
        harm.sync(self.clips.data, mirror)
        shutil.rmtree(self.clips.data)
        mirror.rename(self.clips.data)
        for has_files in self.random.sample([False, True], 2):
            self.try_job(before, has_files=has_files, is_plain=True)  # Others would delete the former shards at once.
        self.try_job(before, has_files=self.random.random() < 0.5)

    def damage(self, how):
        """Harm one file, try a job without and with the videos, and then do what the errors say."""
        data = self.clips.data
        files = sorted(file for file in data.rglob("*") if file.is_file())
        file = self.random.choice([file for file in files if file.parent != data or self.random.random() < 0.5])
        before = harm.stored_rows(data)
        print(file.relative_to(data))
        how(file)
        harmed = file.read_bytes() if file.exists() else None
        intact = {key: (path, row) for key, (path, row) in before.items() if path != file}
        for has_files in (False, True):
            self.try_job(intact, has_files=has_files, unreadable=harmed)
        for _ in range(3):
            try:
                read_clips(self.update())
                break
            except gb.GblendError as error:
                if not harm.follow_advice(error):
                    raise
        # No job has read these bytes, or it has done without the index.
        if file.suffix in (".arrow", ".index") and file.exists() and file.read_bytes() == harmed:
            file.unlink()
        self.require_rows(before, harm.stored_rows(self.update().path))

    def try_job(self, before, *, has_files, unreadable=None, is_plain=False):
        """Run some `preprocess`. It is refused and changes nothing, or the clips have what they had ``before``."""
        options = {} if is_plain else self.random.choice([{}, {}, {"on_change": "redo"}, {"erase_removed": True}])
        if options.get("erase_removed") and self.random.random() < 0.7:
            self.edit_withdraw()
        if self.clips.has_videos and self.random.random() < 0.3:
            options["modalities"] = (self.random.choice(self.clips.modalities),)
        if self.clips.has_videos and not (has_files or is_plain) and self.random.random() < 0.2:
            options |= {"on_change": "redo", "rgb": replace(self.clips.rgb, fps=5.0)}
        print(f"{has_files=}", options)
        manifest, files = self.clips.manifest(), files_in(self.clips.data)
        with nullcontext() if has_files else harm.without_videos(self.clips):
            try:
                self.clips.store(manifest=manifest, **options)
            except gb.GblendError as error:
                print(error)
                if files_in(self.clips.data) == files:
                    return
                if isinstance(error, gb.InputError) and not harm.follow_advice(error):
                    raise
                if "dataset.json" not in files or files["dataset.json"] == unreadable:
                    return  # The next job that publishes the dataset shows what is left.
        self.require_rows(before, harm.stored_rows(self.clips.data, unreadable=unreadable))

    def require_rows(self, before, now):
        expected = {key: row for key, (_, row) in before.items() if key[0] in self.clips.rows}
        assert {key: now[key][1] if key in now else None for key in expected} == expected

    def update(self, out=None, **options):
        try:
            data = self.clips.store(out, **options)
        except gb.InputError as error:
            if "--on-change redo" not in str(error):
                raise
            data = self.clips.store(out, **options | {"on_change": "redo"})
        if self.embeds:
            data.extract(LEVELS, name="levels", device="cpu")
        if self.transcribes:
            data.transcribe(name="transcript", model=WORDS, device="cpu")
        if self.has_column:
            self.clips.add_column(data)
        return data


EDITS = [name for name in vars(History) if name.startswith("edit_")]


def stored_cells(data, annotations, file, column):
    """Return a column of the shards by the id that a table of annotations gives each row. This reads Arrow alone."""
    rows = [row for row in pq.read_table(f"{data}/{annotations}").to_pylist() if row["ledger.status"] == "ok"]
    tables = {
        shard: pa.ipc.open_file(f"{data}/{shard}/{file}").read_all() for shard in {r["ledger.shard"] for r in rows}
    }
    return {row["clip_id"]: tables[row["ledger.shard"]][column][row["ledger.row"]].as_py() for row in rows}


def derived(history, data):
    """Return what jobs take from a dataset, and the statistics among that."""
    info = read_dataset_info(data.path)
    facts = {
        "clips": read_clips(data),
        "modalities": data.modalities,
        "tasks": data.tasks,
        "present": info.present,
        "ledger": data.ledger().select(["clip_id", "uri", "split", "status", "reason"]).to_pylist(),
    }
    if history.transcribes:
        facts["transcripts"] = stored_cells(data.path, info.annotations, "transcript.arrow", "text")
    specs = {f"{name} in dataset.json": spec for name, spec in info.columns.items() if not spec.sha256}
    if info.columns:
        config = resolve_config(ON_FEATURES, data=data.path, out=str(history.clips.root / "run"))
        specs |= gb.load_run_data(data.path, config).inputs.columns
        facts["settings"] = config.to_json()
    facts["shapes"] = {name: spec.shape for name, spec in specs.items()}
    return facts, [value for spec in specs.values() for value in (*spec.mean, *spec.sd)]


@pytest.mark.guarantee("edited-datasets")
@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("has_videos", [True, False], ids=["videos", "features"])
def test_an_edited_dataset_equals_a_fresh_one(tmp_path, monkeypatch, has_videos, seed):
    write_in_one_process(monkeypatch)
    history = History(tmp_path, seed, has_videos=has_videos)
    data = history.update()
    for edit in history.random.sample(EDITS, EDITS_PER_HISTORY):
        print(edit)
        getattr(history, edit)()
        data = history.update()
        for table in history.clips.data.glob("annotations-*.parquet"):
            if is_usable_table(data.path, table.name):
                ids = stored_cells(data.path, table.name, "clips.arrow", "clip_id")
                assert list(ids) == list(ids.values())

    again = history.clips.store()
    assert again.counts["kept_shards"] == again.counts["shards"]
    facts, statistics = derived(history, data)
    fresh_facts, fresh_statistics = derived(history, history.update(tmp_path / "fresh"))
    assert facts == fresh_facts
    np.testing.assert_allclose(statistics, fresh_statistics, rtol=1e-9)  # The order of the sums differs.
