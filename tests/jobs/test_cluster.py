"""What `jobs/cluster/` holds and what a submission uploads, as far as it can be told without a cloud."""

import copy
import re
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import jsonschema
import pytest
import yaml
from ray._private.runtime_env.packaging import create_package
from ray.autoscaler._private.kuberay.autoscaling_config import _node_type_from_group_spec
from ray.autoscaler._private.util import prepare_config, validate_config
from ray.autoscaler.v2.instance_manager.config import NodeTypeConfig
from ray.autoscaler.v2.scheduler import ResourceDemandScheduler, SchedulingRequest
from ray.autoscaler.v2.utils import ResourceRequestUtil
from ray.core.generated.autoscaler_pb2 import ResourceRequestByCount

from gblend.config import ComputeConfig
from gblend.workers.placement import resources_of
from tests.support.commands import assert_taken, commands_in, require_fitting_data
from tests.support.launched_head import HOME, TOKEN_PATH
from tests.support.paths import ROOT
from tests.test_guides import with_flags

CLUSTER = ROOT / "jobs" / "cluster"
DOCKERFILE = (CLUSTER / "Dockerfile").read_text()
PACKAGES = ("schemas", "pipelines", "gblend", "jobs")
FOR_PIP = ("LICENSE", "README.md", "constraints.txt", "pyproject.toml")
RAYJOBS = sorted(CLUSTER.glob("rayjob-*.yaml"))
UPLOAD_LIMIT_BYTES = 10 * 2**20
"""A fiftieth of Ray's limit."""


def pinned(package: str) -> str:
    pins = "".join(file.read_text() for file in ROOT.glob("constraints*.txt"))
    (version,) = re.findall(rf"^{package}==(.*)$", pins, flags=re.MULTILINE)
    return version


@pytest.fixture(scope="module")
def uploaded(tmp_path_factory) -> Path:
    """The archive that `ray job submit --working-dir .` makes of this checkout, with things in it that lie about."""
    checkout = tmp_path_factory.mktemp("checkout")
    for name in (*PACKAGES, *FOR_PIP, "Makefile", ".rayignore", ".gitignore"):
        (checkout / name).symlink_to(ROOT / name)
    (checkout / "mine.py").write_text("a model of the user's own")
    for name in (
        "clips.parquet",
        "videos/a.mp4",
        "my-run/checkpoint.pt",
        ".venv/bin/python",
        ".git/objects/00/11",
        "x",
    ):
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).write_bytes(bytes(1000))
    archive = tmp_path_factory.mktemp("upload") / "package.zip"
    create_package(str(checkout), archive, include_gitignore=True)
    return archive


def test_a_submission_uploads_every_module_and_template_of_the_packages(uploaded):
    names = set(zipfile.ZipFile(uploaded).namelist())
    wanted = [path for name in PACKAGES for kind in ("*.py", "*.jinja") for path in (ROOT / name).rglob(kind)]
    assert {str(path.relative_to(ROOT)) for path in wanted} <= names


def test_a_submission_uploads_the_users_own_modules_and_what_pip_needs_and_nothing_else(uploaded):
    names = zipfile.ZipFile(uploaded).namelist()
    others = [name for name in names if not name.startswith(tuple(f"{package}/" for package in PACKAGES))]
    assert set(others) == {"mine.py", *FOR_PIP}
    assert not [name for name in names if "__pycache__" in name]
    of_cluster = {name.partition("jobs/cluster/")[2] for name in names if not name.endswith("/")}
    assert of_cluster == {"", "environment/pyproject.toml", "environment/setup.py"}
    assert uploaded.stat().st_size < UPLOAD_LIMIT_BYTES


def aws() -> dict:
    return yaml.safe_load((CLUSTER / "aws.yaml").read_text())


def test_the_aws_cluster_is_valid_by_rays_own_schema():
    validate_config(prepare_config(copy.deepcopy(aws())))
    misspelt = aws()
    misspelt["available_node_types"]["gpu"]["max_worker"] = 4
    with pytest.raises(jsonschema.ValidationError):
        validate_config(prepare_config(misspelt))


def test_all_machines_with_gpus_have_the_label_that_keeps_work_for_cpus_away():
    groups = [
        group
        for path in RAYJOBS
        for group in yaml.safe_load(path.read_text())["spec"]["rayClusterSpec"]["workerGroupSpecs"]
    ]
    labelled = {group["groupName"]: group.get("labels") for group in groups}
    assert labelled == {"cpu": None, "gpu": {"gblend-gpu": "yes"}}
    types = aws()["available_node_types"]
    assert {name: node.get("labels") for name, node in types.items()} == {"head": None, **labelled}


@pytest.mark.parametrize("name", ["train", "tune", "predict"])
def test_the_autoscaler_of_a_rayjob_adds_the_first_pod_for_a_type_of_gpu(name):
    text = (CLUSTER / f"rayjob-{name}.yaml").read_text().replace("GPU_TYPE", "A10G")
    cluster = yaml.safe_load(text)["spec"]["rayClusterSpec"]
    assert cluster["enableInTreeAutoscaling"]
    (group,) = [group for group in cluster["workerGroupSpecs"] if group["groupName"] == "gpu"]
    known = _node_type_from_group_spec(group, is_head=False)
    limits = {"min_worker_nodes": known["min_workers"], "max_worker_nodes": known["max_workers"]}
    types = {"gpu": NodeTypeConfig(name="gpu", resources=known["resources"], **limits)}

    def added(gpu_type: str) -> list[int]:
        worker = resources_of(ComputeConfig(gpus_per_worker=1.0, accelerator_type=gpu_type))
        demand = ResourceRequestByCount(request=ResourceRequestUtil.make(worker), count=1)
        request = SchedulingRequest(
            disable_launch_config_check=True, node_type_configs=types, resource_requests=[demand]
        )
        return [launch.count for launch in ResourceDemandScheduler().schedule(request).to_launch]

    assert (added("A10G"), added("H100")) == ([1], [])


@pytest.mark.parametrize("path", RAYJOBS, ids=lambda path: path.stem)
def test_kubernetes_restarts_no_worker_of_the_autoscaler(path):
    groups = yaml.safe_load(path.read_text())["spec"]["rayClusterSpec"]["workerGroupSpecs"]
    assert {group["template"]["spec"].get("restartPolicy") for group in groups} == {"Never"}


@pytest.mark.parametrize("name", ["predict", "train"])
def test_the_rayjobs_that_predict_or_run_the_check_have_pods_that_may_decode_and_pods_with_a_gpu(name):
    cluster = yaml.safe_load((CLUSTER / f"rayjob-{name}.yaml").read_text())["spec"]["rayClusterSpec"]
    types = [_node_type_from_group_spec(group, is_head=False) for group in cluster["workerGroupSpecs"]]
    assert {"GPU" in each["resources"]: each["labels"] for each in types if each["max_workers"]} == {
        False: {},
        True: {"gblend-gpu": "yes"},
    }


def test_the_aws_cluster_runs_nothing_of_rays_example_settings():
    filled = prepare_config(copy.deepcopy(aws()))
    commands = [filled[f"{part}setup_commands"] for part in ("", "head_", "worker_")]
    assert commands == [[], ["pip install -c /home/ray/gblend/constraints.txt boto3"], []]


def test_no_node_of_the_aws_cluster_gets_the_image_or_the_rights_that_ray_would_choose():
    """Ray's own image has a driver that is too old for ours, and only the head may start machines."""
    nodes = {name: node["node_config"] for name, node in aws()["available_node_types"].items()}
    assert {node.get("ImageId") for node in nodes.values()} == {"AMI"}
    profiles = {name: node["IamInstanceProfile"]["Arn"].rpartition("/")[2] for name, node in nodes.items()}
    assert profiles == {"head": "gblend-head", "cpu": "gblend-node", "gpu": "gblend-node"}


def test_the_page_and_the_rayjob_train_with_the_same_numbers_on_what_the_nodes_have():
    (page,) = [c for c in commands_in((ROOT / "docs" / "clusters.md").read_text()) if "s3://BUCKET/run" in c]
    (job,) = commands_in(yaml.safe_load((CLUSTER / "rayjob-train.yaml").read_text())["spec"]["entrypoint"])
    ours, theirs = (with_flags(command, "--data DATA --out OUT") for command in (page, job))
    assert ours == theirs


def test_all_machines_of_the_aws_cluster_are_in_one_zone_of_its_region():
    provider = aws()["provider"]
    assert re.fullmatch(f"{provider['region']}[a-z]", provider["availability_zone"])


def test_a_second_ray_up_pulls_no_image():
    """The launcher would skip the login, which is among the ``initialization_commands``."""
    assert prepare_config(aws())["docker"]["pull_before_run"] is False


def test_all_nodes_of_the_aws_cluster_use_the_token_that_is_mounted():
    options = " ".join(aws()["docker"]["run_options"])
    (place,) = aws()["file_mounts"]
    assert "--env RAY_AUTH_MODE=token" in options
    assert f"--env RAY_AUTH_TOKEN_PATH={place.replace('~', HOME)}" in options


def test_rays_launcher_mounts_the_token_once_into_the_container_of_the_head(tmp_path):
    def launch(file):
        line = [sys.executable, "-m", "tests.support.launched_head", str(file)]
        return subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)

    ended = launch(CLUSTER / "aws.yaml")
    assert ended.returncode == 0, ended.stderr
    (tmp_path / "twice.yaml").write_text(yaml.safe_dump(aws() | {"file_mounts": {TOKEN_PATH: "~/.ray/auth_token"}}))
    assert f"has 2 mounts at {TOKEN_PATH}" in launch(tmp_path / "twice.yaml").stderr


@pytest.mark.parametrize("path", RAYJOBS, ids=lambda path: path.stem)
def test_the_command_of_a_rayjob_is_one_the_program_takes(path, monkeypatch, capsys):
    assert_taken(commands_in(yaml.safe_load(path.read_text())["spec"]["entrypoint"]), monkeypatch, capsys)


def test_the_rayjobs_that_train_take_the_data_that_the_one_that_preprocesses_makes(monkeypatch, capsys):
    jobs = [yaml.safe_load(path.read_text())["spec"]["entrypoint"] for path in RAYJOBS]
    assert require_fitting_data(assert_taken(commands_in("\n".join(jobs)), monkeypatch, capsys)) == 2


@pytest.mark.parametrize("path", RAYJOBS, ids=lambda path: path.stem)
def test_the_pods_of_a_rayjob_mount_volumes_they_have_and_run_the_image_s_ray(path):
    cluster = yaml.safe_load(path.read_text())["spec"]["rayClusterSpec"]
    assert cluster["rayVersion"] == pinned("ray")
    assert cluster["authOptions"] == {"mode": "token"}
    for group in (cluster["headGroupSpec"], *cluster["workerGroupSpecs"]):
        pod = group["template"]["spec"]
        (container,) = pod["containers"]
        assert [v["name"] for v in container["volumeMounts"]] == [v["name"] for v in pod["volumes"]]
        assert container["image"] in ("REGISTRY/gblend:cpu", "REGISTRY/gblend:gpu")
        assert ("nvidia.com/gpu" in container["resources"]["limits"]) == container["image"].endswith(":gpu")
        container["resources"]["requests"].pop("ephemeral-storage", None)
        assert container["resources"]["limits"] == container["resources"]["requests"]


@pytest.mark.parametrize(("name", "groups"), [("train", 1), ("tune", 2)])
def test_the_nodes_of_a_training_rayjob_hold_its_workers_and_those_of_a_search_two_trials(name, groups):
    spec = yaml.safe_load((CLUSTER / f"rayjob-{name}.yaml").read_text())["spec"]
    flag = {name: float(value) for name, value in re.findall(r"--([a-z-]+) (\d+)", spec["entrypoint"])}
    group, *for_the_check = spec["rayClusterSpec"]["workerGroupSpecs"]
    assert not any(each["replicas"] for each in for_the_check)
    node = group["template"]["spec"]["containers"][0]["resources"]["limits"]
    assert flag["gpus"] * groups == node["nvidia.com/gpu"] * group["maxReplicas"]
    assert flag.get("max-concurrent", 1) == groups
    # A search with --max-concurrent asks for its pods itself, after it has checked its inputs.
    assert group["replicas"] == (0 if name == "tune" else group["maxReplicas"])


def test_both_bases_of_the_image_have_the_pinned_ray_and_a_python_it_is_pinned_for():
    bases = re.findall(r"rayproject/ray:(\S+)-py3(\d+)-(cpu|gpu)", DOCKERFILE)
    assert {kind for *_, kind in bases} == {"cpu", "gpu"}
    assert {(ray, minor) for ray, minor, _ in bases} == {(pinned("ray"), "11")}


def test_everything_the_image_copies_is_there_and_sent_to_the_builder():
    sent = {line[1:] for line in (CLUSTER / "Dockerfile.dockerignore").read_text().splitlines() if line[:1] == "!"}
    lines = re.findall(r"^COPY --chown=ray (.*) \S+$", DOCKERFILE, flags=re.MULTILINE)
    copied = {name for line in lines for name in line.split()}
    assert copied == sent
    assert all((ROOT / name).exists() for name in copied)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    needed = {project["project"]["readme"], *project["project"]["license-files"], *PACKAGES}
    assert needed <= copied


def test_the_image_installs_what_the_project_and_the_extras_of_the_image_ask_for():
    (program,) = re.findall(r'python -c "(import sys, tomllib.*?)" "\$\{EXTRAS\}"', DOCKERFILE)
    (extras,) = re.findall(r"^ARG EXTRAS=(.*)$", DOCKERFILE, flags=re.MULTILINE)
    line = [sys.executable, "-c", program, extras]
    printed = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\n")[:-1]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert printed == [
        *project["dependencies"],
        *(need for extra in extras.split(",") for need in project["optional-dependencies"][extra]),
    ]
