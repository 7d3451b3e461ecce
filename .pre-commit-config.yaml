# All hooks run what `make venv` installed, in the versions of constraints.txt: a commit is judged as CI judges it.
repos:
  - repo: local
    hooks:
      - id: ruff
        name: ruff
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: lint-imports
        name: import rules
        entry: .venv/bin/lint-imports
        language: system
        types: [python]
        pass_filenames: false
      - id: tables
        name: tables of docs/dataset-format.md
        entry: .venv/bin/python docs/make_tables.py
        language: system
        files: ^(docs/dataset-format\.md|docs/make_tables\.py|schemas/.*\.py|pipelines/decoding/limits\.py)$
        pass_filenames: false
