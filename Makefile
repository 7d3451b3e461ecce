# Everything runs from .venv, made here from the pinned versions in constraints.txt.
PYTHON ?= python3
VENV := .venv
STAMP := $(VENV)/.installed
DEMO_STAMP := $(VENV)/.installed-demo
BOUNDS_VENV = .venv-$@
USER_EXTRAS := backbones,demo,huggingface,lance,lightning,mlflow,onnx,s3,tensorboard,tune,wandb,webdataset

.PHONY: venv demo test test-slow compat lower-bounds upper-bounds lint types docs clean

venv: $(STAMP)

# pip would compile on one core, and also the packages' own tests. Like pip, this skips files for other Python versions.
COMPILE := import compileall, re; compileall.compile_dir("$(VENV)/lib", rx=re.compile("/tests/"), quiet=2, workers=0)

# The demo and training need no development tools.
$(STAMP): EXTRA := dev
$(DEMO_STAMP): EXTRA := demo
$(STAMP) $(DEMO_STAMP): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(0 if (3, 11) <= sys.version_info < (3, 14) else "the pinned packages exist for Python 3.11 to 3.13, this is " + sys.version.split()[0] + "; run make PYTHON=/path/to/python3.11")'
	@echo 'installing the pinned packages into $(VENV): about 7 minutes, 8.3 GB'
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/python -m pip install --quiet -c constraints.txt pip setuptools wheel
	$(VENV)/bin/python -m pip install --quiet --no-compile --no-build-isolation -c constraints.txt -e '.[$(EXTRA)]'
	$(VENV)/bin/python -W ignore -c '$(COMPILE)'
	touch $@ $(DEMO_STAMP)

demo: $(DEMO_STAMP)
	$(VENV)/bin/gblend demo --out demo-out

# Every test is in exactly one of these two. TESTS selects a part of the slow ones.
test: venv
	$(MAKE) --jobs=2 --output-sync=target --no-print-directory types docs lint
	$(VENV)/bin/python -m pytest -n 2 -m 'guarantee or not slow'

test-slow: venv
	$(VENV)/bin/python -m pytest -n 2 -m 'slow and not guarantee' $(TESTS)

# Programs written against earlier releases, and data stored with them, must work with this one. `make test` includes this.
compat: venv
	$(VENV)/bin/python -m pytest tests/releases

# The README's commands with other versions than the pinned ones, each in a new environment of up to 9 GB.
INSTALL = $(BOUNDS_VENV)/bin/uv pip install --quiet --python $(BOUNDS_VENV)/bin/python

define new_environment
$(PYTHON) -m venv --clear $(BOUNDS_VENV)
$(BOUNDS_VENV)/bin/python -m pip install --quiet uv
$(INSTALL) --target $(BOUNDS_VENV)/moto -c constraints.txt 'moto[server]'
endef

define run_commands
$(BOUNDS_VENV)/bin/python -m tests.support.installed_chain $(BOUNDS_VENV)/moto
rm -rf $(BOUNDS_VENV)
endef

# The oldest versions that pyproject.toml allows. These have wheels for Python 3.11 and 3.12.
lower-bounds:
	$(new_environment)
	$(INSTALL) --resolution lowest-direct --editable '.[backbones,s3]'
	$(BOUNDS_VENV)/bin/python -m tests.support.lower_bounds backbones s3
	$(run_commands)

# The wheel with the newest versions, which is what `pip install` gives a user today.
upper-bounds:
	$(new_environment)
	$(BOUNDS_VENV)/bin/uv build --quiet --python $(BOUNDS_VENV)/bin/python --out-dir $(BOUNDS_VENV)/dist
	$(INSTALL) "$$(ls $(BOUNDS_VENV)/dist/*.whl)[$(USER_EXTRAS)]"
	$(run_commands)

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
	rm -rf $(VENV) .venv-*-bounds demo-out site .pytest_cache .ruff_cache .import_linter_cache
