# Everything runs from .venv, made here from the pinned versions in constraints.txt.
PYTHON ?= python3
VENV := .venv
STAMP := $(VENV)/.installed
DEMO_STAMP := $(VENV)/.installed-demo
LOWER_VENV := .venv-lower-bounds
# Ray decides by this whether local clusters want a token; state it, so fresh and used hosts agree.
export RAY_AUTH_MODE ?= disabled
export OMP_NUM_THREADS ?= 1

.PHONY: venv demo test check quick-tests compat lower-bounds lint types docs clean

venv: $(STAMP)

# The demo and training need no development tools.
$(STAMP): EXTRA := dev
$(DEMO_STAMP): EXTRA := demo
$(STAMP) $(DEMO_STAMP): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(0 if (3, 11) <= sys.version_info < (3, 14) else "the pinned packages exist for Python 3.11 to 3.13, this is " + sys.version.split()[0] + "; run make PYTHON=/path/to/python3.11")'
	@echo 'installing the pinned packages into $(VENV): about 5 minutes, 8.3 GB'
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/python -m pip install --quiet -c constraints.txt setuptools wheel
	$(VENV)/bin/python -m pip install --quiet --no-build-isolation -c constraints.txt -e '.[$(EXTRA)]'
	touch $@ $(DEMO_STAMP)

demo: $(DEMO_STAMP)
	$(VENV)/bin/gblend demo --out demo-out

test: lint types docs
	$(VENV)/bin/python -m pytest -n 2

# For every small step: all at the same time, without the tests that start Ray or take long.
check: venv
	$(MAKE) --jobs=3 --output-sync=target --no-print-directory lint types quick-tests

quick-tests: venv
	$(VENV)/bin/python -m pytest -q -n 2 -m 'not slow and not gpu'

# Programs written against earlier releases, and data stored with them, must work with this one.
compat: venv
	@if [ -d ../shared/compat ]; then ../shared/compat/check.sh .; else echo 'make compat: skipped, there is no ../shared/compat'; fi

# The README's commands with the oldest versions that pyproject.toml allows, in a new environment of 6 GB. These have
# wheels for Python 3.11 and 3.12.
lower-bounds:
	$(PYTHON) -m venv --clear $(LOWER_VENV)
	$(LOWER_VENV)/bin/python -m pip install --quiet uv
	$(LOWER_VENV)/bin/uv pip install --quiet --python $(LOWER_VENV)/bin/python --resolution lowest-direct --editable .
	$(LOWER_VENV)/bin/python -m tests.support.lower_bounds
	rm -rf $(LOWER_VENV)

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
	rm -rf $(VENV) $(LOWER_VENV) demo-out site .pytest_cache .ruff_cache .import_linter_cache
