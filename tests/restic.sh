#!/usr/bin/env bash
# Runs a command for which deploy/restic.sh gets PROGRAM from a local directory, for all architectures.
#
#   tests/restic.sh PROGRAM COMMAND...
set -euo pipefail

RESTIC_DIR=$(mktemp -d)
trap 'rm -rf "$RESTIC_DIR"' EXIT
prefix=$RESTIC_DIR/restic_$("$(dirname "$0")/../deploy/restic.sh" --version)_linux
RESTIC_SHA256=$(bzip2 -1 <"$1" | tee "$prefix"_{amd64,arm64}.bz2 | sha256sum | cut -d ' ' -f 1)
export RESTIC_DIR RESTIC_SHA256
"${@:2}"
