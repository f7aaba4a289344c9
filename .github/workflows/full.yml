# Runs the phases of the full tier side by side. See CONTRIBUTING.md.
name: Full tier

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  prepare:
    runs-on: ubuntu-24.04
    container: rust:bookworm
    outputs:
      phases: ${{ steps.list.outputs.phases }}
    steps:
      - run: apt-get update && apt-get install --yes jq procps zstd
      - run: git config --global safe.directory '*'
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build the releases from their commits.
          fetch-depth: 0
      - run: rustup toolchain install
      - uses: actions/cache@v4
        with:
          path: ~/.cache/shoal-tests/releases
          key: releases-${{ hashFiles('tests/releases.sh') }}
      - run: tests/releases.sh
      # Each machine runs the builds that its phase needs.
      - id: list
        run: |
          phases=$(.ci/run --full --list | jq -Rnc '[inputs | split(" ")[0] | select(endswith("build") | not)]')
          echo "phases=$phases" >>"$GITHUB_OUTPUT"

  phase:
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        phase: ${{ fromJSON(needs.prepare.outputs.phases) }}
    runs-on: ubuntu-24.04
    # The release's tests and the newer Docker daemons need Debian 12's package sources.
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns host --volume /dev:/dev --volume /tmp --volume /var/tmp
    steps:
      - run: apt-get update && apt-get install --yes jq procps zstd
      - run: git config --global safe.directory '*'
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: cargo install --locked cargo-nextest@0.9.143
      - uses: actions/cache/restore@v4
        with:
          path: ~/.cache/shoal-tests/releases
          key: releases-${{ hashFiles('tests/releases.sh') }}
      # Ubuntu restricts the user namespaces that the rootless tests create.
      - run: sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run --full ${{ matrix.phase }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.phase }}
          path: target/phases
