#!/usr/bin/env bash
# Runs Debian 13's dockerd without installing it on the host. Needs root.
#   dockerd.sh --prepare   unpack dockerd into the cache directory, unless it is there already
#   dockerd.sh ARGS        run dockerd in a new mount namespace; the caller provides the network namespace
set -euo pipefail
root=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/dockerd

if [ "${1:-}" = --prepare ]; then
    [ ! -d "$root" ] || exit 0
    command -v debootstrap >/dev/null || { echo "debootstrap is missing: apt-get install debootstrap" >&2; exit 1; }
    rm -rf --one-file-system "$root.new"
    mkdir -p "$root.new"
    unshare --mount debootstrap --variant=minbase --include=docker.io,iptables trixie "$root.new"
    exec mv "$root.new" "$root"
fi

# As in the package's service unit.
ulimit -Sn hard

# Debian 13 replaces /usr and /etc only, so that bind mounts name the same paths for dockerd as for the test.
cp /etc/resolv.conf /etc/hosts "$root/etc/"
exec unshare --mount --propagation slave sh -ec '
    mount -t tmpfs tmpfs /run
    mount --bind "$0/etc" /etc
    mount --bind "$0/usr" /usr
    mount --make-rshared /
    PATH=/usr/sbin:/usr/bin exec dockerd "$@"' "$root" "$@"
