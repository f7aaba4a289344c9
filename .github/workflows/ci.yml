name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build the releases from their commits.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: cargo install --locked cargo-nextest@0.9.143 cargo-deny@0.19.0
      # The licence check works offline.
      - run: cargo fetch --locked
      - uses: actions/cache@v4
        with:
          path: ~/.cache/shoal-tests/releases
          key: releases-${{ hashFiles('tests/releases.sh') }}
      - run: |
          releases=$(tests/releases.sh)
          echo "SHOAL_RELEASES=$releases" >>"$GITHUB_ENV"
      # Ubuntu restricts the user namespaces that the rootless tests create.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo -E env "PATH=$PATH" .ci/run
