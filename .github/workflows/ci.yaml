# Runs each stage of .ci/run as a job of its own. To repeat a job on your machine, run .ci/run STAGE.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A new commit cancels the run for the previous commit of the same pull request.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  stage:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [format, lint, test, suites, e2e, race, sim]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      # The stages install packages of Debian 12. The tests create network namespaces, and mount file systems.
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the test of upgrades builds the first release
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.stage }}
