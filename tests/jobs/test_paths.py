"""A slash at the end of a URL names no other place: jobs on S3."""

from dataclasses import replace
from pathlib import Path

import pytest

import gblend.jobs.evaluate
import gblend.jobs.train
from gblend.storage.paths import absolute, require_suffix
from tests.support.noisy_dataset import CONFIG, write_noisy
from tests.support.shards import write_done


@pytest.mark.release
@pytest.mark.report
def test_a_run_on_s3_is_found_again_whether_urls_end_with_a_slash_or_not(s3_client, s3_bucket, tmp_path: Path, capsys):
    local = Path(write_noisy(tmp_path / "data"))
    write_done(local)
    for path in filter(Path.is_file, local.rglob("*")):
        s3_client.put_object(Bucket=s3_bucket, Key=f"data/{path.relative_to(local)}", Body=path.read_bytes())
    url = f"s3://{s3_bucket}"
    logged = []
    for end in ("/", ""):
        gblend.jobs.train.train(
            config=replace(CONFIG, epochs=1), data=f"{url}/data{end}", out=f"{url}/run{end}", method="uni:logmel"
        )
        logged.append(capsys.readouterr().out)
    assert ["to train: 1 run" in lines for lines in logged] == [True, False]
    for end in ("/", ""):
        assert gblend.jobs.evaluate.evaluate(run=f"{url}/run{end}", data=f"{url}/data{end}", clips=1).path == (
            f"{url}/run/evaluation/test-1xcentre.json"
        )
    keys = [item["Key"] for item in s3_client.list_objects_v2(Bucket=s3_bucket)["Contents"]]
    assert {"run/config.json", "run/result.json", "run/report.html"} <= set(keys)
    assert not [key for key in keys if "//" in key]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("s3://bucket/run//", "s3://bucket/run"), ("gs://bucket/", "gs://bucket"), ("/runs/a/", "/runs/a")],
)
def test_what_ends_with_a_slash_means_what_ends_without(typed, meant):
    assert absolute(typed) == absolute(meant) == meant


@pytest.mark.parametrize(
    ("name", "problem"), [("page.md", "would hold HTML"), (".", "is a folder"), ("new/", "is a folder")]
)
def test_a_page_is_written_neither_to_another_format_nor_in_place_of_a_folder(name, problem):
    require_suffix("page.v2", ".html", holds="HTML")
    with pytest.raises(ValueError, match=problem):
        require_suffix(name, ".html", holds="HTML")
