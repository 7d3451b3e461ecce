"""Measures time and memory for two million annotations: from annotations to a manifest, and from there to shard plans.

    python -m benchmarks.manifest [--rows N] [--reader-rows N] [--check]

The script writes synthetic AudioSet annotations and a list of files to a temporary directory. Ids, labels and paths are
as long as real ones, 7 % of the files are missing, and some files have no annotation. Both steps run in their own
process. The peak memory is that of the whole process with all imported packages.

Then every reader of users' annotations gets ten times the rows, which may take at most twelve times as long.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

MAX_S, MAX_MIB = 60.0, 1024.0
CLASSES = 527
MISSING_INTERVAL = 14


def prepare(folder: Path, rows: int) -> None:
    """Write the annotation files, the class file and a list of all video files."""
    import numpy as np
    import pyarrow as pa

    rng = np.random.default_rng(0)
    alphabet = np.frombuffer(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_", np.uint8)
    mids = [f"/m/0{number:05x}" for number in range(CLASSES)]
    lines = [f'{number},{mid},"Class {number}, of sounds"' for number, mid in enumerate(mids)]
    (folder / "class_labels_indices.csv").write_text("\n".join(["index,mid,display_name", *lines]) + "\n")
    paths = []
    evals = rows // 100
    for name, count in (("eval", evals), ("unbalanced_train", rows - evals)):
        with open(folder / f"{name}_segments.csv", "w") as file:
            file.write(f"# Segments csv created Sun Mar  5 10:54:25 2017\n# num_ytids={count}, num_segs={count}\n")
            file.write("# YTID, start_seconds, end_seconds, positive_labels\n")
            for first in range(0, count, 100_000):
                size = min(100_000, count - first)
                ids = [row.tobytes().decode() for row in alphabet[rng.integers(0, 64, (size, 11))]]
                starts = rng.integers(0, 60, size) * 10
                labels = rng.integers(0, CLASSES, (size, 5))
                label_counts = rng.integers(1, 5, size)
                file.writelines(
                    f'{ids[i]}, {starts[i]}.000, {starts[i] + 10}.000, "'
                    + ",".join(mids[code] for code in labels[i, : label_counts[i]])
                    + '"\n'
                    for i in range(size)
                )
                part = f"audios/{name}_segments_part{first // 100_000:02d}"
                paths.append(pa.array([f"{part}/Y{ids[i]}.wav" for i in range(size) if i % MISSING_INTERVAL]))
    paths.append(pa.array([f"audios/extra/Yextra{i:06d}.wav" for i in range(rows // 1000)]))
    listing = pa.table({"path": pa.chunked_array(paths).combine_chunks()})
    with pa.OSFile(str(folder / "listing.arrow"), "wb") as sink, pa.ipc.new_file(sink, listing.schema) as writer:
        writer.write_table(listing)


def to_manifest(folder: Path) -> None:
    """Do the work of `gblend manifest audioset`, except for listing the files."""
    import pyarrow as pa

    from gblend.pipelines.annotations.file_names import name_files
    from gblend.pipelines.annotations.text_files import open_texts
    from gblend.pipelines.build_manifest import build_manifest
    from gblend.pipelines.manifest import write_manifest
    from gblend.pipelines.manifest_report import write_report
    from gblend.pipelines.sources import audioset

    report_stage("manifest: start")
    with pa.OSFile(str(folder / "listing.arrow"), "rb") as source:
        paths = pa.ipc.open_file(source).get_batch(0)["path"]
    report_stage("manifest: read the list of files")
    classes = str(folder / "class_labels_indices.csv")
    names = [str(folder / f"{name}_segments.csv") for name in ("eval", "unbalanced_train")]
    with open_texts(names) as texts, open_texts([classes]) as lists:
        clips = audioset.parse(texts, classes=audioset.read_classes(lists[classes], what=classes))
    report_stage("manifest: parse")
    clips = name_files(clips, paths=paths, holds="clips")
    table, report = build_manifest(clips, files=paths)
    report_stage("manifest: join, check, report")
    write_manifest(table, str(folder / "clips.parquet"))
    write_report(report, str(folder / "clips.report.json"))
    report_stage("manifest: write")


def to_plan(folder: Path) -> None:
    """Do the work of `gblend preprocess` before it starts any worker."""
    from gblend.pipelines.manifest import read_manifest
    from gblend.pipelines.shards.plan import plan_shards

    report_stage("plan: start")
    manifest = read_manifest(str(folder / "clips.parquet"))
    report_stage("plan: read and check")
    plan_shards(manifest, clips_per_shard=256)
    report_stage("plan: shards")


def report_stage(name: str) -> None:
    """Print time and peak memory at the end of a stage, as JSON for the parent process."""
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(json.dumps({"name": name, "at_s": time.perf_counter() - STARTED_S, "peak_mib": peak_mib}), flush=True)


def run_step(step: str, folder: Path, rows: int) -> list[dict]:
    """Run one step in a new process and return its stages."""
    command = [
        sys.executable,
        "-m",
        "benchmarks.speed.manifest",
        "--step",
        step,
        "--folder",
        str(folder),
        "--rows",
        str(rows),
    ]
    result = subprocess.run(command, stdout=subprocess.PIPE, check=True, text=True)
    return [json.loads(line) for line in result.stdout.splitlines()]


STEPS = {"prepare": prepare, "manifest": to_manifest, "plan": to_plan}

STARTED_S = time.perf_counter()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=2_000_000, help="number of annotated clips")
    parser.add_argument("--reader-rows", type=int, default=4000, help="the smaller number of rows for each reader")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a limit is exceeded")
    parser.add_argument("--step", choices=STEPS, help=argparse.SUPPRESS)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.step:
        STEPS[args.step](args.folder, *([args.rows] if args.step == "prepare" else []))
        return 0
    with tempfile.TemporaryDirectory(prefix="gblend-manifest-") as folder:
        run_step("prepare", Path(folder), args.rows)
        totals = []
        print(f"{'stage':<32} {'seconds':>8} {'peak MiB':>9}")
        for step in ("manifest", "plan"):
            before_s = 0.0
            for row in run_step(step, Path(folder), args.rows):
                print(f"{row['name']:<32} {row['at_s'] - before_s:>8.1f} {row['peak_mib']:>9.0f}")
                before_s = row["at_s"]
            totals.append((row["at_s"], row["peak_mib"]))
    seconds, mib = (max(column) for column in zip(*totals, strict=True))
    passed = seconds < MAX_S and mib < MAX_MIB
    print(
        f"{args.rows:,} clips: manifest {totals[0][0]:.1f} s and {totals[0][1]:.0f} MiB, "
        f"plan {totals[1][0]:.1f} s and {totals[1][1]:.0f} MiB; "
        f"limit {MAX_S:.0f} s and {MAX_MIB:.0f} MiB each: {'passed' if passed else 'exceeded'}"
    )
    from benchmarks.speed.reader_growth import report_growth  # Not at the top: it would count as memory of the steps.

    print()
    with tempfile.TemporaryDirectory(prefix="gblend-manifest-") as folder:
        passed &= report_growth(Path(folder), args.reader_rows)
    return 0 if passed or not args.check else 1


if __name__ == "__main__":
    sys.exit(main())
