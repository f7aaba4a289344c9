#!/usr/bin/env bash
# Builds releases, and uses them as users do. Needs root, Debian 12 on x86_64, and the programs
# that "tests/run.sh --prepare" installs.
#
#   tests/release.sh [STEP...]     the default is all steps, in this order:
#
#   dist        builds the optimised release for x86_64 in target/test-dist
#   build       builds an unoptimised release for aarch64 in target/test-release
#   install     builds the last commit with "cargo install --git"
#   x86_64      runs the optimised program in a virtual machine without glibc
#   aarch64     the same in an emulated ARM machine, with the runtime's seccomp and isolation tests
#   tutorial    follows the tutorial with the optimised program, and installs its client on the laptop
#   upgrade     upgrades clusters of the previous release to the optimised program, under load
#   cargo       runs a service with the program of the step "install"
set -euo pipefail
cd "$(dirname "$0")/.."
. deploy/release/static.sh

die() { echo "tests/release.sh: $*" >&2; exit 1; }

TARGET=${CARGO_TARGET_DIR:-$PWD/target}
release=$TARGET/test-release
dist=$TARGET/test-dist

# .ci/run compiles with clippy's driver, which disables optimisations. Users do not.
use_plain_compiler() { unset RUSTC_WORKSPACE_WRAPPER CLIPPY_ARGS; }

step_dist() (
    use_plain_compiler
    OUT=$dist tests/restic.sh "$(command -v restic)" deploy/release.sh --only linux-x86_64
    cd "$dist"
    sha256sum --check --quiet SHA256SUMS
)

step_build() (
    use_plain_compiler
    . tests/release/toolchain.sh
    # Compressing the unoptimised programs with xz takes minutes.
    OUT=$release DPKG_DEB_COMPRESSOR_TYPE=none tests/restic.sh "$(command -v restic)" \
        deploy/release.sh --profile quick --only linux-aarch64
    cd "$release"
    sha256sum --check --quiet SHA256SUMS
)

step_x86_64() { tests/release/vm.sh "$dist"/shoal-*-linux-x86_64; }

step_aarch64() (
    use_plain_compiler
    . tests/release/toolchain.sh
    built=$(static_cargo aarch64 test --no-run --profile quick --package shoal-runtime --message-format json-render-diagnostics)
    mapfile -t tests < <(sed -n 's|.*"executable":"\([^"]*/deps/[^"]*\)".*|\1|p' <<<"$built")
    [ ${#tests[@]} -gt 0 ] || die "Cargo built no tests"
    tests/release/vm.sh "$release"/shoal-*-linux-aarch64 "${tests[@]}"
)

# Runs tests with the optimised program. They find leaked processes by the name that it has once installed.
test_dist() {
    install -D "$dist"/shoal-*-linux-x86_64 "$TARGET/test-dist-bin/shoal"
    SHOAL_TEST_BINARY=$(realpath "$TARGET/test-dist-bin/shoal") cargo xtask test --full --test cluster "$@"
}

step_tutorial() { SHOAL_TEST_INSTALLER=$dist/install.sh test_dist manual::tutorial::; }

step_upgrade() {
    [ -n "${SHOAL_RELEASES:-}" ] || die "the step upgrade needs the previous release: run tests/releases.sh, and set SHOAL_RELEASES"
    test_dist with_releases::rolling::
}

step_install() (
    use_plain_compiler
    cargo install --quiet --locked --force --profile quick --git "file://$PWD" --root "$TARGET/installed" --target-dir "$TARGET" shoal
)

step_cargo() { SHOAL_TEST_CLIENT=$TARGET/installed/bin/shoal cargo xtask test following_the_tutorial; }

[ $# -gt 0 ] || set -- dist build install x86_64 aarch64 tutorial upgrade cargo
for step in "$@"; do declare -F "step_$step" >/dev/null || die "unknown step $step"; done
for step in "$@"; do "step_$step"; done
