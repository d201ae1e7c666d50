# Builds the artifacts of a release, and attaches them to this run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    # This image has Rust and Helm.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: src/deploy/release --install-tools
      - uses: actions/upload-artifact@v4
        with:
          name: zoo-server
          path: target/artifacts
          if-no-files-found: error
          compression-level: 0
