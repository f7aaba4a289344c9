#!/usr/bin/env bash
# Runs one fuzz target, or all of them in turn. See README.md.
set -euo pipefail
cd "$(dirname "$0")/.."

all=$(cd fuzz/corpus && echo *)
if [[ $# -lt 2 || " all $all " != *" $1 "* || ! $2 =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: fuzz/run.sh TARGET|all SECONDS [LIBFUZZER_OPTION...]" >&2
    echo "targets: $all" >&2
    exit 2
fi
targets=$1 seconds=$2
shift 2
[[ $targets != all ]] || targets=$all

work=${CARGO_TARGET_DIR:-target}/fuzz
host=$(rustc --print host-tuple)
flags="-Cpasses=sancov-module -Cdebug-assertions"
for option in level=3 inline-8bit-counters pc-table trace-compares; do
    flags+=" -Cllvm-args=-sanitizer-coverage-$option"
done
# With --target, the flags do not apply to build scripts and procedural macros.
RUSTFLAGS=$flags CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_INCREMENTAL=true \
    cargo build --locked --release --package shoal-fuzz --features libfuzzer \
    --target "$host" --target-dir "$work"

status=0
for target in $targets; do
    mkdir -p "$work/corpus/$target" "$work/failures"
    log=$work/$target.log
    if FUZZ_TARGET=$target "$work/$host/release/shoal-fuzz" \
        -max_total_time="$seconds" -max_len=8192 -len_control=20 -timeout=10 -rss_limit_mb=1024 \
        -dict="fuzz/dictionaries/$target.dict" -artifact_prefix="$work/failures/$target-" \
        "$@" "$work/corpus/$target" "fuzz/corpus/$target" >"$log" 2>&1; then
        echo "$target: $(tail -n 1 "$log")"
    else
        grep -v '^#' "$log" | tail -n 40
        echo "$target: failed; see $log"
        status=1
    fi
done
exit $status
