# Selects a Rust toolchain that can build for aarch64. Source it after deploy/release/static.sh.
# shellcheck shell=bash

unset RUSTC_WORKSPACE_WRAPPER
# Unless "rustup target add" has installed the target, use the newest version that conda-forge has.
if ! has_rust_target aarch64-unknown-linux-gnu; then
    toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/rust-1.94.0
    if [ ! -x "$toolchain/wrapper" ]; then
        command -v micromamba >/dev/null || die "run rustup target add aarch64-unknown-linux-gnu, or install micromamba"
        micromamba create --quiet --yes --no-deps --prefix "$toolchain" --channel conda-forge \
            rust=1.94.0 rust-std-{aarch64,x86_64}-unknown-linux-gnu=1.94.0
        # Shoal uses this feature, which is stable since Rust 1.95.
        printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec "$@" "-Zcrate-attr=feature(if_let_guard)"\n' >"$toolchain/wrapper"
        chmod 755 "$toolchain/wrapper"
    fi
    export RUSTC=$toolchain/bin/rustc RUSTC_WORKSPACE_WRAPPER=$toolchain/wrapper CARGO_FLAGS=--ignore-rust-version
fi
