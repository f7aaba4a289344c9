#!/usr/bin/env bash
# Runs every case on Debian's dockerd and rewrites the files in expected/. Needs root.
set -euo pipefail
cd "$(dirname "$0")"
./dockerd.sh --prepare
exec cargo test --workspace --locked --test cluster -- --ignored --exact --nocapture differential::record_expected_output_from_dockerd
