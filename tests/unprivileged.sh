#!/bin/bash
# nextest starts each unit test through this script, which runs it as `nobody` instead of root.
# CI thereby checks that `cargo xtask test --unit` needs no root, without running the tests twice.
# A test that is marked #[ignore = "needs root"] keeps its privileges.
set -eu

if [[ $EUID != 0 || " $* " == *" --ignored "* ]]; then
    exec "$@"
fi

export HOME=/nonexistent TMPDIR=/tmp PATH=/usr/local/bin:/usr/bin:/bin
nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups)

# The checkout may be in a private directory, such as /root.
if ! "${nobody[@]}" test -x "$1" -a -r "$PWD/Cargo.toml"; then
    nobody+=(--inh-caps +dac_read_search --ambient-caps +dac_read_search)
fi

exec "${nobody[@]}" "$@"
