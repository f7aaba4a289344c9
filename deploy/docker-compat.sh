#!/bin/sh
# Provides the `docker` command and /var/run/docker.sock on a host without Docker. Installed as shoal-docker-compat.
#
#   docker-compat.sh enable     links both to Shoal; does nothing if Docker is installed
#   docker-compat.sh disable    removes the links if they point to Shoal
#
# Disable it before you install Docker. DESTDIR=/some/where operates on the files under that directory.
set -eu

DESTDIR=${DESTDIR:-}
# The docker link is created in the directory of this script and the shoal binary.
bin=$(cd "$(dirname "$0")" && pwd)
socket=$DESTDIR/run/docker.sock
target=/run/shoal/shoal.sock
# Recreates the link at boot. An "L" line never replaces an existing file.
tmpfiles=$DESTDIR/etc/tmpfiles.d/shoal-docker.conf

say() { echo "docker-compat: $*"; }
links_to() { [ "$(readlink "$1" || true)" = "$2" ]; }

# Prints the first path that belongs to Docker, or to another replacement for it.
find_docker() {
    for dir in /usr/local/bin /usr/local/sbin /usr/bin /usr/sbin /bin /snap/bin; do
        set -- "$@" "$DESTDIR$dir/docker" "$DESTDIR$dir/dockerd"
    done
    [ -n "$DESTDIR" ] || set -- "$@" "$(command -v docker || true)"
    for path in "$@" "$bin/docker" "$socket"; do
        if links_to "$path" shoal || links_to "$path" "$target"; then continue; fi
        if [ -e "$path" ] || [ -L "$path" ]; then
            echo "$path"
            return
        fi
    done
}

case ${1:-} in
enable)
    other=$(find_docker)
    if [ -n "$other" ]; then
        say "$other exists, so the docker command and /var/run/docker.sock are left unchanged"
        exit 0
    fi
    if [ ! -x "$bin/shoal" ]; then
        say "$bin/shoal is missing: run the installed shoal-docker-compat" >&2
        exit 1
    fi
    ln -sfn shoal "$bin/docker"
    mkdir -p "$(dirname "$tmpfiles")"
    echo "L /run/docker.sock - - - - $target" >"$tmpfiles"
    [ ! -d "$DESTDIR/run" ] || ln -sfn "$target" "$socket"
    say "the docker command and /var/run/docker.sock now point to Shoal; \"shoal-docker-compat disable\" removes them"
    ;;
disable)
    if links_to "$bin/docker" shoal; then rm "$bin/docker"; fi
    if links_to "$socket" "$target"; then rm "$socket"; fi
    rm -f "$tmpfiles"
    ;;
-h | --help) sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0" ;;
*)
    say "unknown argument ${1:-(none)}; use enable, disable or --help" >&2
    exit 1
    ;;
esac
