# Looks for new bugs each night, with inputs that no earlier run has tried.
name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  sim:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
      # Each run has its own million of seeds. A finding prints the command that repeats it.
      - run: make sim HISTORIES=5000 FROM=${{ github.run_number }}000000
        env:
          REQUIRE_PROGRAMS: 'yes' # fail if the runtime can't be made deterministic

  # CI has time for only some of these bugs.
  planted:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: python:3.15-bookworm # without Python, chaos leaves out that client
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make suite NAME=planted

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
      - run: make fuzz FUZZTIME=3m
      # To repeat a failure, unpack this artifact in a checkout, and run the tests of the package.
      - if: failure()
        run: git ls-files --others --exclude-standard '*/testdata/fuzz/*' | tar -cf fuzz-inputs.tar -T -
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: fuzz-inputs
          path: fuzz-inputs.tar
