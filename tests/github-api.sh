#!/usr/bin/env bash
# Runs the tests of crates/forge, and compares what the client and the fake GitHub exchange with
# GitHub's published description of its API. Needs npm, and 400 MB in the tests' cache.
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/github-api
description=$prefix/node_modules/@octokit/openapi/generated/api.github.com.json
[ -f "$description" ] || npm install --silent --ignore-scripts --prefix "$prefix" @octokit/openapi@24

SHOAL_TEST_EXCHANGES=$(mktemp -d)
export SHOAL_TEST_EXCHANGES
trap 'rm -rf "$SHOAL_TEST_EXCHANGES"' EXIT
cargo test --quiet --package shoal-forge --test forges github::
node tests/github-api.js "$description" "$SHOAL_TEST_EXCHANGES/github"
