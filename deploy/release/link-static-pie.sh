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

# The static C libraries are compiled with -fpie, so they reach only the first 32 KiB of the global
# offset table. If the table is larger, GNU ld fails, and LLD silently creates a broken program.
# LLD orders the table by each symbol's first mention, and --trace-symbol only mentions a symbol.
for library in rcrt1.o crti.o crtbeginS.o libc.a libm.a libgcc.a libgcc_eh.a; do
    readelf --relocs --wide "$("$SHOAL_CC" -print-file-name=$library)" 2>/dev/null || true
done | awk '/GOTPAGE_LO15/ { print "-Wl,--trace-symbol=" $5 }' | sort -u | {
    mapfile -t first
    "$SHOAL_CC" "-B$SHOAL_LLD" -fuse-ld=lld "${first[@]}" "${arguments[@]}" >/dev/null
}
