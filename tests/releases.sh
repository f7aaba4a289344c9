#!/usr/bin/env bash
# Builds the program of each release from its commit, for the upgrade tests, and prints the
# directory to use as SHOAL_RELEASES. Needs the full Git history.
#   tests/releases.sh [VERSION-COMMIT...]   the default is all releases
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# -gt 0 ] || set -- 0.1.0-7941051 0.2.0-6bbf8ac 0.3.0-6f166df 0.4.0-9b55309 0.5.0-7fae877 0.6.0-696c384
cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/releases
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Old code need not pass today's lints.
unset RUSTC_WORKSPACE_WRAPPER

for release in "$@"; do
    [ ! -f "$cache/$release/shoal.zst" ] || continue
    commit=${release#*-}
    git cat-file -e "$commit^{commit}" || {
        echo "tests/releases.sh: commit $commit is missing: run git fetch --unshallow" >&2
        exit 1
    }

    echo "building release $release" >&2
    mkdir -p "$work/$release" "$cache/$release"
    # The releases share a target directory, so their files need new modification times.
    git archive "$commit" | tar -x --touch -C "$work/$release"
    (cd "$work/$release" && SHOAL_COMMIT=$commit CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        cargo build --quiet --locked --package shoal --target-dir "$work/target")

    zstd --quiet --force "$work/target/debug/shoal" -o "$cache/$release/partial"
    mv "$cache/$release/partial" "$cache/$release/shoal.zst"
done
echo "$cache"
