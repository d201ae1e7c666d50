# Builds the guide as a site, and keeps it as an artifact. `tests/run lint` checks the links.
name: site

on:
  pull_request:
    paths: [src/guide/**, src/book.toml, .github/workflows/site.yml]
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo install --locked mdbook --version 0.5.4 --no-default-features --features search
      - run: mdbook build src
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: target/site
          if-no-files-found: error
