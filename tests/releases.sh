#!/usr/bin/env bash
# Builds the program of the previous release from its commit, for the upgrade tests, and prints the
# directory to use as SHOAL_RELEASES. Needs the full Git history.
#   tests/releases.sh [VERSION-COMMIT...]   builds other releases, such as for a fixture
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# -gt 0 ] || set -- 0.7.0-a5c88a8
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
