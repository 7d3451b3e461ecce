name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11"]
        part:
          - test
          - test-slow TESTS=tests/gblend
          - test-slow TESTS=tests/jobs
          - test-slow TESTS='--ignore=tests/gblend --ignore=tests/jobs'
        include:
          - python: "3.14"
            part: test
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Free disk space for the environment of 8 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Install the speech synthesizer for the tests of transcripts
        run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends espeak-ng
      - name: Install Azurite for the tests of Azure Blob Storage
        run: sudo npm install --global --ignore-scripts azurite@3.35.0
      - run: make ${{ matrix.part }}
        env:
          GBLEND_TYPE_CHECKS: all
          PIP_NO_CACHE_DIR: "1"
