name: upper-bounds

# New releases of dependencies can break an installation without any change here.
on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  upper-bounds:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - name: Free disk space for the environment of 9 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: make upper-bounds
