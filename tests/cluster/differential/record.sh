#!/usr/bin/env bash
# Runs every case on Debian's dockerd and rewrites the files in expected/. Needs root.
# With the argument "requests", it rewrites requests/expected.txt instead.
set -euo pipefail
cd "$(dirname "$0")"
./dockerd.sh --prepare
exec cargo test --workspace --locked --test cluster -- --ignored --exact --nocapture "differential::${1:+$1::}record_expected_output_from_dockerd"
