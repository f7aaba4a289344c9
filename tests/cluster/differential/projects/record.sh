#!/usr/bin/env bash
# Runs every project with Compose on Debian's dockerd, and rewrites the files in expected/.
set -euo pipefail
cd "$(dirname "$0")"
../dockerd.sh --prepare
exec cargo test --workspace --locked --test cluster -- --ignored --exact --nocapture \
    differential::projects::record_expected_output_from_dockerd
