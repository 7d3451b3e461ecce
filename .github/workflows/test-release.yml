name: test-release

# Weekly, for a release, and when workers, engines or pins change.
on:
  schedule:
    - cron: "17 4 * * 4"
  workflow_dispatch:
  push:
    branches: [main]
    tags: ["*"]
    paths:
      - constraints*.txt
      - pyproject.toml
      - gblend/inference/**
      - gblend/process/**
      - gblend/ray_internals/**
      - gblend/search/**
      - gblend/workers/**
      - jobs/cluster/**
      - pipelines/engines.py
      - pipelines/ray_*.py
      - pipelines/row_turns.py
  pull_request:
    paths:
      - constraints*.txt
      - pyproject.toml
      - gblend/inference/**
      - gblend/process/**
      - gblend/ray_internals/**
      - gblend/search/**
      - gblend/workers/**
      - jobs/cluster/**
      - pipelines/engines.py
      - pipelines/ray_*.py
      - pipelines/row_turns.py

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test-release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Free disk space for the environment of 8 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Install the speech synthesizer for the tests of transcripts
        run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends espeak-ng
      - name: Install Azurite for the tests of Azure Blob Storage
        run: sudo npm install --global --ignore-scripts azurite@3.35.0
      - run: make test-release
        env:
          PIP_NO_CACHE_DIR: "1"
