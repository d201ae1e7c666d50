# Runs three groups of tests/run for each change, and the long tests, the applications, the kernels, the counts, the advisories, the fuzzers and Miri every night.
name: test

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '["full", "applications", "kernels"]' || '["short", "lint", "system"]') }}
        # ARM reorders memory accesses that x86 keeps in order, and qemu on x86 does not show that.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        exclude:
          - { runner: ubuntu-24.04-arm, group: lint }
          - { runner: ubuntu-24.04-arm, group: full }
          - { runner: ubuntu-24.04-arm, group: applications }
          - { runner: ubuntu-24.04-arm, group: kernels }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: ${{ (matrix.group == 'full' || matrix.group == 'applications' || matrix.group == 'kernels') && 180 || 45 }}
    container:
      # The tests compare with Debian 12's ZooKeeper. They also need io_uring, mounts, namespaces and control groups.
      image: rust:1.100-bookworm
      # /tmp is a volume, because the container's overlay has no disk that could claim FUA.
      options: --privileged --init --cgroupns host --ulimit memlock=-1 --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.group }}
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.group == 'system' || matrix.group == 'full'
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v4
        if: matrix.group == 'system' || matrix.group == 'full' || matrix.group == 'applications'
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-node@v4
        if: matrix.group == 'lint' || matrix.group == 'full'
        with:
          node-version: 26
      - uses: actions/setup-go@v5
        if: matrix.group == 'full'
        with:
          go-version: "1.27"
          cache: false
      - run: tests/run ${{ matrix.group }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.group }}-${{ matrix.runner }}
          path: |
            target/test-logs
            /tmp/pytest-of-root/pytest-[0-9]*/*/*.log
      # The cache would keep only a part of the Python environment.
      - run: rm -rf target/test-env

  # System calls are left out, because they depend on the runner's kernel and disk.
  counts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      # The tools of benches/counts.baseline.
      image: rust:1.100.1-bookworm
      # The default filter forbids turning off the randomization of addresses.
      options: --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: apt-get update && apt-get install --yes valgrind strace
      - run: benches/counts --quick

  # A new advisory must not block unrelated changes. .cargo/deny.toml explains the accepted ones.
  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-deny@0.22.3
      - run: cargo deny check advisories

  fuzz:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: tests/fuzz/run 600s
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-findings
          path: tests/fuzz/artifacts

  miri:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install nightly --profile minimal --component miri,rust-src
      - run: cargo +nightly miri test -p zoo_core --lib tree::map
