#!/usr/bin/env bash
# Installs what the tests need, and runs them. Needs root, Debian and rustup.
#   tests/run.sh             the default tier: the unit tests, and an end-to-end test of each main feature
#   tests/run.sh --ci        every test that CI runs; also needs cargo-nextest and micromamba
#   tests/run.sh --rest      the other end-to-end tests, except the slow ones
#   tests/run.sh --slow      only the slow tests; append a name to select some
#   tests/run.sh --full      all tiers, virtual machines and release builds, as .ci/run --full
#   tests/run.sh --prepare   only installs what --ci needs; with the word docker, also dockerd
#   tests/run.sh NAME        the tests of --ci and --rest whose names contain NAME
set -euo pipefail
cd "$(dirname "$0")/.."
. deploy/build.sh
. deploy/requirements.sh
. tests/dependencies.sh
. tests/phase.sh
export PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin

die() { echo "tests/run.sh: $*" >&2; exit 1; }

case ${1:-} in
-h | --help) exec sed -n '2,/^set /{s/^# \{0,1\}//p}' tests/run.sh ;;
--full) exec .ci/run "$@" ;;
--ci | --rest | --slow | --prepare) ;;
-*) die "unknown argument $1; see --help" ;;
esac
[ "$(id -u)" = 0 ] || die "these tests create networks and mounts: run sudo -E tests/run.sh, or cargo xtask test --unit without root"

missing_programs() {
    command -v cargo >/dev/null || echo "$NO_CARGO"
    command -v apt-get >/dev/null || echo "the tests install packages with apt-get: use a Debian machine"
    [ $# -gt 0 ] || return 0
    command -v cargo-nextest >/dev/null || echo "cargo-nextest is missing: run cargo install --locked cargo-nextest"
    command -v micromamba >/dev/null || echo "micromamba is missing: install it from https://mamba.readthedocs.io"
}
find_cargo || true
require "$(missing_requirements; missing_programs "$@")"

run_tests() { tests/temporary-disk.sh cargo xtask test "$@"; }

default_dependencies
[ $# = 0 ] || ci_dependencies
case ${1:-} in
"") phase "default tier" run_tests --default ;;
--prepare) [ "${2:-}" != docker ] || docker_daemon ;;
--slow)
    slow_dependencies
    phase "slow tests" run_tests "$@"
    ;;
*) phase tests run_tests "$@" ;;
esac
