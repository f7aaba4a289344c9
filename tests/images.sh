#!/usr/bin/env bash
# Builds a root filesystem with real programs from Debian packages, unless it is cached in ~/.cache/shoal-tests/images.
#   tests/images.sh programs   PostgreSQL, nginx and a JVM
#   tests/images.sh systems    systemd and dockerd, for the slow tier
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/bootstrap.sh

name=${1:-}
case $name in
programs) packages=postgresql-15,nginx-light,openjdk-17-jre-headless ;;
systems) packages=systemd-sysv,nginx-light,docker.io,busybox-static ;;
*) echo "usage: tests/images.sh programs|systems" >&2; exit 2 ;;
esac

cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/images
[ "$(cat "$cache/$name.packages" 2>/dev/null)" != "$packages" ] || exit 0
echo "building the image $name"
mkdir -p "$cache"
rm -f "$cache/$name".*
# PostgreSQL's JIT compiler is large, and no test uses it.
bootstrap "$packages" "$cache/$name.tar" \
    --dpkgopt='path-exclude=/usr/lib/*/libLLVM*' --dpkgopt='path-exclude=/usr/lib/*/libz3*' \
    --dpkgopt='path-exclude=/usr/lib/postgresql/*/lib/bitcode/*' \
    --setup-hook='mkdir -p "$1/etc/postgresql-common" && echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.conf"'
echo "$packages" >"$cache/$name.packages"
