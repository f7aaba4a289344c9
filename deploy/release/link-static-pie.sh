#!/usr/bin/env bash
# The linker for aarch64. Rust links static programs for that target at a fixed address, which
# disables address space randomisation. This wrapper makes Shoal position-independent, as on x86_64.
set -eu
[ "${CARGO_BIN_NAME:-}" = shoal ] || exec "$SHOAL_CC" "$@"

arguments=()
for argument in "$@"; do
    case $argument in
    -static) arguments+=(-static-pie) ;;
    -no-pie) ;;
    *) arguments+=("$argument") ;;
    esac
done
exec "$SHOAL_CC" "${arguments[@]}"
