"""Let 0.7.0 write what `test_unfinished_work.py` continues: ``python -m tests.releases.add_unfinished_work``.

The archive has narrow encoders, a dataset, a run of ``pretrained``, and its predictions. The last two are there twice,
finished and killed on their way. Predictions know a file by its absolute path, so their videos lie in a bucket, which
has the same URL on every machine.
"""

import subprocess
from contextlib import contextmanager

import boto3
import torch
from moto.server import ThreadedMotoServer

from tests.releases.add_release import MANIFEST, PROGRAM, kill_on_its_way, kill_when, new_archive
from tests.releases.archives import HERE
from tests.support.encoder_kinds import KINDS
from tests.support.tone_videos import write_videos

ARCHIVE = HERE / "guide_work/unfinished_work.tar.xz"

BUCKET = "videos-of-unfinished-work"

EPOCHS, STOP_AFTER_EPOCHS = 12, 6

PREPROCESS = (
    "preprocess --manifest clips.parquet --videos videos --out data --modalities rgb waveform "
    "--rgb.fixed-size-px 32 32 --rgb.min-frames 8 --rgb.max-frames 8"
)
TRAIN = (
    "train pretrained --data data --model.encoders.rgb transformers:./siglip "
    "--model.encoders.waveform transformers:./ast --input.scale-px 32 --input.crop-px 32 --input.mel-frames 40 "
    f"--epochs {EPOCHS} --out"
)
PREDICT = f"predict --run run s3://{BUCKET}/videos --out"


def upload_videos(client, directory):
    client.create_bucket(Bucket=BUCKET)
    for path in directory.glob("videos/*/*/*"):
        client.put_object(Bucket=BUCKET, Key=str(path.relative_to(directory)), Body=path.read_bytes())


@contextmanager
def bucket_of_videos(directory):
    """Yield the variables that lead to the bucket."""
    server = ThreadedMotoServer("127.0.0.1", port=0, verbose=False)
    server.start()
    url = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    try:
        upload_videos(boto3.client("s3", "us-east-1", endpoint_url=url, **keys), directory)
        yield {"AWS_ENDPOINT_URL": url, **{name.upper(): value for name, value in keys.items()}}
    finally:
        server.stop()


def add_unfinished_work():
    with new_archive("f77ecda", ARCHIVE) as options:
        out = options["cwd"]
        write_videos(out / "videos")
        torch.manual_seed(0)
        for name in ("siglip", "ast"):
            KINDS[name].write(out / name)
        with bucket_of_videos(out) as variables:
            options["env"] |= variables
            for command in (MANIFEST, PREPROCESS, f"{TRAIN} run", f"{PREDICT} rows.parquet"):
                subprocess.run([*PROGRAM, *command.split()], check=True, **options)
            job = subprocess.Popen([*PROGRAM, *PREDICT.split(), "stopped-rows.parquet"], **options)
            kill_when(job, lambda: any(out.glob("stopped-rows.parquet/part-*")))
        job = subprocess.Popen([*PROGRAM, *TRAIN.split(), "stopped-run"], **options)
        kill_on_its_way(job, out / "stopped-run", epochs=STOP_AFTER_EPOCHS)


if __name__ == "__main__":
    add_unfinished_work()
