#!/usr/bin/env bash
# Checks that the client compiles for macOS and Windows, without warnings. It does not link or run the programs.
#
#   tests/clients.sh [TARGET...]
#
# It installs a toolchain with both standard libraries from conda-forge, so it needs micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."

# conda-forge has no standard library for macOS in the version of rust-toolchain.toml.
RUST=1.96.0
TARGETS=(aarch64-apple-darwin x86_64-pc-windows-msvc)
toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/rust-$RUST
if [ ! -e "$toolchain/complete" ]; then
    command -v micromamba >/dev/null || { echo "tests/clients.sh: micromamba is missing" >&2; exit 1; }
    micromamba create --yes --prefix "$toolchain" --channel conda-forge "rust=$RUST" "${TARGETS[@]/#/rust-std-}" >/dev/null
    touch "$toolchain/complete"
fi

# Prints the version of a dependency with underscores, as in the name of its native library.
version() { grep -A 1 "^name = \"$1\"" Cargo.lock | sed -n 's/^version = "\(.*\)"/\1/p' | tr . _; }

[ $# -gt 0 ] || set -- "${TARGETS[@]}"
for target in "$@"; do
    # A check needs no C code, so these settings replace the build scripts that would need each system's SDK.
    env -u RUSTC_WORKSPACE_WRAPPER RUSTC="$toolchain/bin/rustc" "$toolchain/bin/cargo" check --quiet --locked --package shoal \
        --target "$target" --target-dir "${CARGO_TARGET_DIR:-target}/clients" \
        --config "target.$target.rustflags = ['-Dwarnings']" \
        --config "target.$target.aws_lc_$(version aws-lc-sys).rustc-cfg = ['universal']" \
        --config "target.$target.aws_lc_rs_$(version aws-lc-rs)_sys.rustc-cfg = []"
    echo "the client compiles for $target"
done
