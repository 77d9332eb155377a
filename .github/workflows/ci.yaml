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
      # The stages install packages of Debian 12. Python comes with the image, because actions/setup-python has no
      # build for Debian.
      image: python:3.15-bookworm
      options: --privileged --init # the tests create network namespaces, and mount file systems
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the test of upgrades builds earlier releases, and the linters look for newer files
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5.1
        with:
          maven-version: 3.10.3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.stage }}
