name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule: # the long tier
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    # A job may last six hours, and the long tier needs more. So each of its parts is a job.
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(github.event_name == 'schedule' && '["matrix", "simulations", "proving-tests", "scenes", "soak"]' || '[""]') }}
    name: ${{ matrix.part || 'test' }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 90 }}
    container:
      image: debian:12
      # The tests boot hosts and run a container engine. Their overlays cannot lie on the container's own.
      options: --privileged --init --shm-size 1g
      volumes: [/tmp, /cache]
    env:
      XDG_CACHE_HOME: /cache
    steps:
      - run: apt-get update && apt-get install --yes ca-certificates git iproute2 procps
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests run the released versions
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # Debian 12's own toolchains are too old.
      - run: .ci/install-tools gcc=16 >>"$GITHUB_PATH"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: chown -R root . && .ci/run ${{ matrix.part && 'long' }} ${{ matrix.part }}
