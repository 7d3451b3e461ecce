"""A later release of Ray, made by taking one private name at a time away from the installed one."""

import json
import logging
import pkgutil
import re
import runpy
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import ray
import ray.data
import ray.train
from ray.tune.schedulers import MedianStoppingRule

import gblend as gb
from gblend.config import ComputeConfig
from gblend.demo.ray_head import require_token_check
from gblend.errors import ClusterError
from gblend.pipelines.ray_rows import make_rows
from gblend.process.reservation import Reservation
from gblend.ray_internals.data import AUTOSCALER_FACTORY, NO_SPARE_NODES, SPARE_RULE, request_no_spare_nodes
from gblend.ray_internals.submission import is_ray_client, read_reservation
from gblend.ray_internals.train import GroupTrainer
from gblend.ray_internals.tune import silent_progress
from gblend.search.schedulers import make_scheduler
from gblend.workers import ray_group
from gblend.workers.session import connect, warn_of_untested_ray
from gblend.workers.worker_log import Listener
from tests.support.feature_tables import ABOVE_CHANCE, SHORT, write_features
from tests.support.fitted_runs import VECTORS
from tests.support.paths import ROOT

TRAIN = "ray.train.v2._internal"
REMEDY = r"; use Ray 2\.\d+ to 2\.\d+, or a newer gblend"

FOR_PRIVATE_CLUSTER = (
    "ray._private.ray_constants:ENABLE_RAY_CLUSTER",
    "ray._private.authentication.authentication_utils:is_token_auth_enabled",
    "ray._raylet:AuthenticationTokenLoader.get_raw_token",
    "ray._raylet:AuthenticationTokenLoader.instance",
    "ray._raylet:AuthenticationTokenLoader.reset_cache",
    "ray._raylet:Config.initialize",
)

FOR_GROUPS = (
    f"{TRAIN}.execution.callback:ControllerCallback",
    f"{TRAIN}.execution.callback:ControllerCallback.after_controller_start",
    f"{TRAIN}.execution.controller.controller:TrainController.abort",
)

FOR_START = (
    f"{TRAIN}.exceptions:WorkerGroupStartupFailedError",
    f"{TRAIN}.execution.callback:WorkerGroupCallback",
    f"{TRAIN}.execution.callback:WorkerGroupCallback.before_init_train_context",
    f"{TRAIN}.execution.callback:WorkerGroupCallback.on_worker_group_start",
    f"{TRAIN}.execution.worker_group.worker:Worker.execute_async",
)

DATASETS_CALLBACK = f"{TRAIN}.callbacks.datasets:DatasetsCallback"
IS_CLIENT = "ray.util.client:ray.is_connected"
PROGRESS_CALLBACK = "ray.tune.progress_reporter:TrialProgressCallback"
READ_STORE = "ray.experimental.internal_kv:_internal_kv_get"
UV_HOOK = "ray._private.ray_constants:RAY_ENABLE_UV_RUN_RUNTIME_ENV"
OPTIONAL = (AUTOSCALER_FACTORY, DATASETS_CALLBACK, IS_CLIENT, PROGRESS_CALLBACK, READ_STORE, SPARE_RULE, UV_HOOK)


@pytest.fixture
def remove(monkeypatch):
    """Return a function that takes a name away. Ray's compiled classes cannot change, so a copy replaces them."""

    def without(name: str) -> None:
        pkgutil.resolve_name(name)
        module, _, path = name.partition(":")
        owner, _, attribute = path.partition(".")
        if not attribute:
            monkeypatch.delattr(sys.modules[module], owner)
            return
        original = getattr(sys.modules[module], owner)
        kept = {each: getattr(original, each) for each in dir(original) if each != attribute and each[0] != "_"}
        monkeypatch.setattr(sys.modules[module], owner, type(owner, (), kept))

    return without


@pytest.fixture
def started(monkeypatch) -> list[dict]:
    """The calls of `ray.init`, which starts nothing here."""
    calls: list[dict] = []
    monkeypatch.setattr(ray, "init", lambda **options: calls.append(options))
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    for name in ("RAY_ADDRESS", "RAY_JOB_CONFIG_JSON_ENV_VAR"):
        monkeypatch.delenv(name, raising=False)
    return calls


def test_every_name_that_the_adapter_looks_up_has_a_test_here_and_is_in_the_pinned_ray():
    source = "".join(file.read_text() for file in (ROOT / "gblend/ray_internals").glob("*.py"))
    names = set(re.findall(r'"(ray\.[\w.]+:[\w.]+)"', source))
    assert names == {*FOR_PRIVATE_CLUSTER, *FOR_GROUPS, *FOR_START, *OPTIONAL}
    assert None not in map(pkgutil.resolve_name, names)


@pytest.mark.parametrize("name", FOR_PRIVATE_CLUSTER)
def test_no_private_cluster_starts_without_a_name_that_protects_it(name, remove, started):
    remove(name)
    line = rf"^Ray \S+ has no {re.escape(name.replace(':', '.'))}, which gblend needs for .*private cluster.*{REMEDY}$"
    with pytest.raises(ClusterError, match=line), connect():
        raise AssertionError("connected")
    assert started == []


CHANGED_RAY = """
import json, os, sys, types
import ray
from ray._private import ray_constants
from gblend.errors import ClusterError
from gblend.workers.session import connect

def outcome():
    modes = []
    ray.init = lambda **_: modes.append(ray._raylet.get_authentication_mode() == ray._raylet.AuthenticationMode.TOKEN)
    try:
        with connect():
            return modes
    except ClusterError as error:
        return [str(error), *modes]

del ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV
outcomes, config, loader = [outcome()], ray._raylet.Config, ray._raylet.AuthenticationTokenLoader
ray._raylet.Config = types.SimpleNamespace(initialize=lambda _: None)
outcomes.append(outcome())
ray._raylet.Config = config
instance = loader.instance()
instance.get_raw_token(ignore_auth_mode=True)  # Ray now remembers the user's.
kept = {"instance": lambda: instance, "get_raw_token": loader.get_raw_token}
ray._raylet.AuthenticationTokenLoader = types.SimpleNamespace(reset_cache=lambda _: None, **kept)
print(json.dumps([*outcomes, outcome()]))
"""
"""Prints what happens without the uv hook, if Ray does not read its mode again, and if it keeps an earlier token."""


def test_a_private_cluster_needs_no_uv_hook_but_a_ray_that_takes_its_token(tmp_path):
    """In a new process, because this one may be connected to a cluster, whose token it must keep."""
    variables = {"HOME": str(tmp_path), "RAY_AUTH_MODE": "disabled", "RAY_AUTH_TOKEN": "of-another-cluster"}
    printed = subprocess.check_output([sys.executable, "-c", CHANGED_RAY], cwd=ROOT, env=variables, text=True)
    without_uv_hook, *refusals = json.loads(printed)
    assert without_uv_hook == [True]
    assert len(refusals) == 2
    for (line,) in refusals:
        assert re.fullmatch(rf"Ray \S+ would start a private cluster without its token{REMEDY}", line)


def test_a_private_argument_that_ray_init_does_not_know_is_named_in_one_line(tmp_path):
    """Ray checks its arguments before it starts anything. `_memory` goes the same way as `_temp_dir`."""
    job = """
import ray
from gblend.workers.session import connect
init = ray.init
ray.init = lambda _temp_dir, **options: init(_former_temp_dir=_temp_dir, **options)
connect().__enter__()
"""
    line, variables = [sys.executable, "-c", job], {"HOME": str(tmp_path)}
    ended = subprocess.run(line, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert re.search(r"ClusterError: cannot start a private Ray cluster: .*_former_temp_dir\n$", ended.stderr)


@pytest.mark.parametrize("name", FOR_GROUPS)
def test_without_a_name_of_ray_train_only_several_workers_are_refused(name, remove, monkeypatch, tmp_path):
    remove(name)
    adapter = SimpleNamespace(**runpy.run_path(str(ROOT / "gblend/ray_internals/train.py")))
    monkeypatch.setattr("gblend.ray_internals.train", adapter)
    make = runpy.run_path(ray_group.__file__)["make_ray_worker"]  # As if both were imported now.
    options = {"listener": Mock(spec=Listener), "storage": str(tmp_path)}
    assert type(make("", compute=ComputeConfig(), **options)).__name__ == "RayWorker"
    line = rf"^Ray \S+ has no {re.escape(name.replace(':', '.'))}\S*, which gblend needs for several --workers{REMEDY}$"
    with pytest.raises(ClusterError, match=line):
        make("", compute=ComputeConfig(workers=2), **options)


@pytest.mark.parametrize("name", FOR_START)
def test_without_a_name_for_the_start_of_a_group_there_is_a_warning(name, remove, lines, tmp_path):
    remove(name)
    ray_group.RayGroup("", compute=ComputeConfig(workers=2), listener=Mock(spec=Listener), storage=str(tmp_path))
    assert sum(name.replace(":", ".") in line for line in lines) == 1


@pytest.mark.release
def test_two_workers_learn_without_the_checks_at_their_start(remove, ray_session, tmp_path):
    remove(FOR_START[0])
    data = write_features(tmp_path, VECTORS)
    assert gb.fit(data, SHORT, out=tmp_path / "run", compute=ComputeConfig(workers=2)).scores["val"] > ABOVE_CHANCE


def test_a_trainer_keeps_rays_callbacks_if_that_for_datasets_has_moved(remove):
    remove(DATASETS_CALLBACK)
    trainer = GroupTrainer(lambda _: None, scaling_config=ray.train.ScalingConfig(num_workers=1))
    assert "DatasetsCallback" in [type(each).__name__ for each in trainer._create_default_callbacks()]


def test_only_the_median_rule_is_refused_if_it_keeps_stopped_trials_elsewhere(monkeypatch):
    initialize = MedianStoppingRule.__init__

    def without_the_set(rule, **options):
        initialize(rule, **options)
        del rule._stopped_trials

    monkeypatch.setattr(MedianStoppingRule, "__init__", without_the_set)
    with pytest.raises(ClusterError, match=rf"_stopped_trials, which gblend needs for --scheduler median{REMEDY}$"):
        make_scheduler("median")
    assert make_scheduler("asha").metric


def test_a_search_replaces_no_progress_callback_if_tune_has_none(remove):
    assert isinstance(silent_progress()[0], pkgutil.resolve_name(PROGRESS_CALLBACK))
    remove(PROGRESS_CALLBACK)
    assert silent_progress() == []


@pytest.mark.parametrize("name", [AUTOSCALER_FACTORY, SPARE_RULE])
def test_a_ray_without_the_rule_for_spare_nodes_gets_no_patch(name, remove):
    remove(name)
    context = ray.data.DataContext()
    request_no_spare_nodes(context)
    assert context.get_config(NO_SPARE_NODES) is None


def test_only_the_datasets_of_gblend_ask_for_no_spare_node(ray_session, monkeypatch):
    """The rule finds the two CPUs of the cluster half full if it may see them."""
    rule = pkgutil.resolve_name(SPARE_RULE)
    selected = []

    def record(requests, nodes, thresholds):
        selected.append(rule([{"CPU": 1}], nodes, thresholds))
        return rule(requests, nodes, thresholds)

    monkeypatch.setattr(SPARE_RULE.replace(":", "."), record)
    defaults = sys.modules[SPARE_RULE.partition(":")[0]].RateBasedClusterAutoscaler.__init__.__kwdefaults__
    monkeypatch.setitem(defaults, "min_gap_between_autoscaling_requests_s", 0)
    for make, shapes in ((make_rows, []), (ray.data.from_items, [(("CPU", 1),)])):
        selected.clear()
        assert make([{"id": 1}]).map(lambda row: row).take_all() == [{"id": 1}]
        assert selected
        assert all(each == shapes for each in selected)


def test_a_ray_without_ray_client_is_never_connected_through_it(monkeypatch):
    monkeypatch.setitem(sys.modules, IS_CLIENT.partition(":")[0], None)
    assert is_ray_client() is False


@pytest.mark.parametrize("gone", ["_internal_kv_get", "_ray_internal_job_info_job-1"])
def test_a_job_whose_record_cannot_be_read_says_so_and_goes_on(gone, remove, monkeypatch, caplog):
    if gone in READ_STORE:
        remove(READ_STORE)
    else:
        monkeypatch.setattr(READ_STORE.replace(":", "."), lambda key, namespace: None)
    assert read_reservation("job-1") == Reservation()
    (line,) = caplog.messages
    assert re.fullmatch(rf"note: Ray \S+ has no .*{gone}, which gblend needs for .*--entrypoint-num-cpus.*", line)


@pytest.mark.parametrize(("version", "warnings"), [("2.55.0", 0), ("2.61.3", 0), ("2.100.0", 1), ("3.0.0.dev0", 1)])
def test_a_job_on_a_newer_ray_warns_once_and_joins_the_cluster(version, warnings, started, monkeypatch, caplog):
    monkeypatch.setattr(ray, "__version__", version)
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    for _ in range(2):
        with connect():
            pass
    assert [each["address"] for each in started] == ["head:6379"] * 2
    lines = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert [line.partition(";")[0] for line in lines] == [f"note: gblend was not tested with Ray {version}"] * warnings


def test_the_warning_for_a_private_cluster_tells_that_its_head_may_send_requests(started, caplog):
    warn_of_untested_ray("2.101.0")
    assert "its head may send requests to cloud metadata addresses" in caplog.text


@pytest.mark.parametrize(("status", "error"), [(401, None), (403, None), (200, "its token"), (500, "does not respond")])
def test_the_demo_uses_only_a_job_server_that_asks_for_its_token(status, error):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        if error is None:
            assert require_token_check(address) is None
        else:
            with pytest.raises(ClusterError, match=error):
                require_token_check(address)
