# Everything runs from .venv, made here from the pinned versions in constraints.txt and constraints-ray.txt.
# The minor versions of Python 3 in gblend/supported.py. Without PYTHON, one of them is taken from the PATH.
OLDEST := 11
NEWEST := 14
python = found=$$(sh scripts/find_python.sh $(1) $(2) $(if $(PYTHON),"$$(echo $(PYTHON))")) && $$found
VENV := .venv
STAMP := $(VENV)/.installed
USER_STAMP := $(VENV)/.installed-user
BOUNDS_VENV = .venv-$@
DURATIONS := test-results
NO_LINKS := the symbolic links in gblend/ have become text files; use `git clone -c core.symlinks=true`, or unpack with `unzip`
USER_EXTRAS := azure,backbones,demo,gcs,huggingface,lance,lightning,mlflow,onnx,s3,tensorboard,tune,wandb,webdataset

# Packages of another environment, as modules of a cluster or ROS add them, would hide the pinned ones.
unexport PYTHONPATH PYTHONHOME

.PHONY: install links venv demo demo-ray demo-keypad test test-quick test-slow test-release test-deep compat previous-tests lower-bounds upper-bounds lint types docs clean

# For users: what the README's commands need.
install: $(USER_STAMP)

# For contributors: all extras, and the development tools.
venv: links $(STAMP)

# The type checker, the import linter and the manual find three subpackages only through symbolic links.
links:
	@: $(foreach link,jobs pipelines schemas,$(if $(wildcard gblend/$(link)/__init__.py),,$(error $(NO_LINKS))))

# An environment keeps its Python: `venv` of another one would mix the two. `make clean` removes it.
define install_extras
@test -x $(VENV)/bin/python -a -x $(VENV)/bin/pip || { $(call python,$(OLDEST),$(NEWEST)) -m venv $(VENV); }
@echo 'installing the pinned packages into $(VENV): 7 to 8 GB'
$(VENV)/bin/python scripts/install.py $(1)
endef

$(USER_STAMP): pyproject.toml constraints.txt constraints-ray.txt
	$(call install_extras)
	touch $@

# The tests import far more than the jobs do, in hundreds of processes. This skips files for other Python versions.
COMPILE := import compileall, re; compileall.compile_dir("$(VENV)/lib", rx=re.compile("/tests/"), quiet=2, workers=0)

$(STAMP): pyproject.toml constraints.txt constraints-ray.txt
	$(call install_extras,dev)
	$(VENV)/bin/python -W ignore -c '$(COMPILE)'
	touch $@ $(USER_STAMP)

demo: install
	$(VENV)/bin/gblend demo --out demo-out

demo-ray: install
	$(VENV)/bin/gblend demo --keypad --out demo-out

# The videos and settings of demo-ray, with more methods and seeds, and without Ray (docs/guides/keypad.md).
# demo-out/keypad may have the output of an earlier release, whose videos differ.
KEYPAD := demo-out/keypad-2
SEEDS := 0 1 2

demo-keypad: install
	$(VENV)/bin/python examples/keypad.py $(KEYPAD)/videos
	$(VENV)/bin/gblend manifest folder --videos $(KEYPAD)/videos --out $(KEYPAD)/clips.parquet
	$(VENV)/bin/gblend preprocess --manifest $(KEYPAD)/clips.parquet --videos $(KEYPAD)/videos --out $(KEYPAD)/data \
		--modalities rgb logmel --rgb.fps 10 --rgb.short-side-px 25
	$(VENV)/bin/gblend compare gblend/demo/keypad_settings.json --data $(KEYPAD)/data --out $(KEYPAD)/comparison \
		--blend.first-epochs 2 --blend.next-epochs 2 --blend.probe-end last \
		--methods uni:rgb uni:logmel naive equal online --seeds $(SEEDS)

# The type checker uses one core for a minute, so the tests begin beside it.
test: venv
	$(MAKE) --jobs=2 --no-print-directory types lint docs test-quick

# Every test is in exactly one of these three tiers. TESTS selects a part of the last two. All record each test's duration.
test-quick: venv
	$(VENV)/bin/python -m pytest -n 2 -m 'guarantee or not (slow or release)' --junitxml $(DURATIONS)/quick.xml

test-slow: venv
	GBLEND_TYPE_CHECKS=0 $(VENV)/bin/python -m pytest -n 2 -m 'slow and not (guarantee or release)' --junitxml $(DURATIONS)/slow.xml $(TESTS)

# Before a release, and after a change to workers, engines or pins.
test-release: venv
	GBLEND_TYPE_CHECKS=0 $(VENV)/bin/python -m pytest -n 2 -m 'release and not guarantee' --junitxml $(DURATIONS)/release.xml $(TESTS)

# The properties with many more cases. `make test-deep SEED=N` repeats a run, and TESTS selects some of them.
test-deep: venv
	@seed=$(or $(SEED),$$(od -An -N3 -tu4 /dev/urandom | tr -d ' ')); echo "make test-deep SEED=$$seed"; \
	GBLEND_TYPE_CHECKS=0 GBLEND_DEEP_SEED=$$seed \
	$(VENV)/bin/python -m pytest -n 2 --timeout 0 --hypothesis-seed $$seed $(or $(TESTS),tests/properties)

# Programs that follow the manual of the newest release, and what any release has stored, must work with this source.
# `make test` has the stored work of the oldest and the newest release.
compat: venv
	$(VENV)/bin/python -m pytest tests/releases

# Before a release: the previous release's quick tests of documented behaviour, on today's source. RELEASE names another commit.
previous-tests: venv
	$(VENV)/bin/python -m tests.releases.previous_tests $(RELEASE)

# The README's commands, and four jobs on a Ray cluster, with other versions than the pinned ones. Each target makes a new
# environment of up to 9 GB.
INSTALL = $(BOUNDS_VENV)/bin/uv pip install --quiet --python $(BOUNDS_VENV)/bin/python
LIBRARY_TESTS := tests/pipelines/decoding tests/pipelines/features tests/gblend/storage

define new_environment
@$(call python,$(1),$(2)) -m venv --clear $(BOUNDS_VENV)
$(BOUNDS_VENV)/bin/python -m pip install --quiet uv
$(INSTALL) --target $(BOUNDS_VENV)/moto -c constraints.txt 'moto[server]'
endef

define run_commands
$(BOUNDS_VENV)/bin/python -m tests.support.launched_head
$(BOUNDS_VENV)/bin/python -m tests.support.installed_chain $(BOUNDS_VENV)/moto
$(BOUNDS_VENV)/bin/python -m tests.support.submitted_chain
endef

# The oldest versions that pyproject.toml allows. These have wheels for Python 3.11 and 3.12.
lower-bounds:
	$(call new_environment,$(OLDEST),12)
	$(INSTALL) --resolution lowest-direct --editable '.[backbones,s3]'
	$(BOUNDS_VENV)/bin/python -m tests.support.lower_bounds backbones s3
	$(run_commands)
	rm -rf $(BOUNDS_VENV)

# The wheel with the newest versions, which is what `pip install` gives a user today. Libraries drop old Pythons, so
# only the newest one gets these versions. The test tools come after the commands, where they can hide no missing package.
upper-bounds:
	$(call new_environment,$(NEWEST),$(NEWEST))
	$(BOUNDS_VENV)/bin/uv build --quiet --python $(BOUNDS_VENV)/bin/python --out-dir $(BOUNDS_VENV)/dist
	$(INSTALL) "$$(ls $(BOUNDS_VENV)/dist/*.whl)[$(USER_EXTRAS)]"
	$(run_commands)
	$(INSTALL) beartype hypothesis pytest pytest-timeout pytest-xdist
	GBLEND_TYPE_CHECKS=0 $(BOUNDS_VENV)/bin/python -m pytest -n 2 -m 'not (slow or release)' $(LIBRARY_TESTS)
	$(BOUNDS_VENV)/bin/python -c 'from tests.support.installed_chain import print_versions; print_versions()'
	rm -rf $(BOUNDS_VENV)

lint: venv
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/lint-imports

types: venv
	$(VENV)/bin/basedpyright --pythonpath $(VENV)/bin/python

# Strict: a broken link or an unknown name in a page is an error (with --quiet it would not be). The variable silences an
# advertisement.
docs: venv
	NO_MKDOCS_2_WARNING=1 $(VENV)/bin/mkdocs build --strict

clean:
	rm -rf $(VENV) .venv-*-bounds demo-out site $(DURATIONS) .hypothesis .pytest_cache .ruff_cache .import_linter_cache
