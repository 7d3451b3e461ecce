"""A process that lives through many renewals of the keys in a file."""

import gc
import subprocess
import sys
import weakref

import psutil
import pytest

from benchmarks.shared.fault_proxy import fault_proxy, issue_key
from gblend.storage.files import Store
from gblend.storage.s3_ranges import read_range
from tests.support.cloud_servers import clients_of
from tests.support.paths import ROOT

READ_FOR_EACH_LINE = """
import sys
from gblend.process.collector import collect_rarely
from gblend.storage.files import Store
from gblend.storage.s3_ranges import read_range

collect_rarely()  # As in the commands.
store = Store(sys.argv[1])
for _ in sys.stdin:
    print(store.request("file", lambda fs, path: read_range(fs, path, 0, 3)).decode(), flush=True)
"""


@pytest.fixture
def renew(s3_server, s3_client, s3_bucket, tmp_path, monkeypatch):
    """Yield a function that issues a key. The store accepts only the newest."""
    s3_client.put_object(Bucket=s3_bucket, Key="file", Body=b"contents")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "keys"))
    with fault_proxy(s3_server.endpoint) as proxy, clients_of("s3", proxy.endpoint):
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")

        def renew(key):
            issue_key(tmp_path / "keys", key)
            proxy.rule = lambda request: None if request.key == key else (400, "ExpiredToken")

        renew("FIRST")
        yield renew


def read(store):
    return store.request("file", lambda fs, path: read_range(fs, path, 0, 3))


def test_a_client_that_has_rested_through_two_renewals_takes_the_valid_keys(renew, s3_bucket):
    resting = Store(f"s3://{s3_bucket}")
    busy = Store(f"s3://{s3_bucket}")
    assert read(resting) == b"con"
    renew("SECOND")
    assert read(busy) == b"con"
    renew("THIRD")
    assert read(resting) == b"con"


def test_replaced_clients_are_freed_without_the_collectors_help(renew, s3_bucket):
    store = Store(f"s3://{s3_bucket}")
    sessions = []
    gc.disable()
    try:
        for number in range(5):
            renew(f"KEY{number}")
            assert read(store) == b"con"
            sessions.append(weakref.ref(store.fs.session))
        assert [session() for session in sessions[:2]] == [None, None]
    finally:
        gc.enable()


@pytest.mark.release
def test_48_renewals_cost_less_than_60_mib(renew, s3_bucket):
    """A new process, because one that has freed memory can take it again without growing."""
    command = [sys.executable, "-c", READ_FOR_EACH_LINE, f"s3://{s3_bucket}"]
    sizes = []
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        for number in range(1 + 48):
            renew(f"KEY{number}")
            print(file=process.stdin, flush=True)
            assert process.stdout.readline() == "con\n"
            sizes.append(psutil.Process(process.pid).memory_info().rss)
    assert sizes[-1] - sizes[0] < 60 * 2**20
