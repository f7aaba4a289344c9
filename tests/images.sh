#!/usr/bin/env bash
# Builds a root filesystem with real programs from Debian packages, unless it is cached in ~/.cache/shoal-tests/images.
#   tests/images.sh programs   PostgreSQL, SQLite, nginx and a JVM
#   tests/images.sh postgres   only the databases, taken from programs; small enough to import on several hosts
#   tests/images.sh systems    systemd and dockerd, for the slow tier
#   tests/images.sh django     Django, Gunicorn, Redis and nginx, for the slow tier
#   tests/images.sh stores     PostgreSQL, MariaDB, Redis and their Python clients, for the slow tier
#   tests/images.sh node       Node.js and the package ws, for the slow tier
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/bootstrap.sh

name=${1:-}
case $name in
programs | postgres) packages=postgresql-15,nginx-light,openjdk-17-jre-headless,sqlite3,busybox-static ;;
systems) packages=systemd-sysv,nginx-light,docker.io,busybox-static ;;
django) packages=python3-django,python3-psycopg2,python3-redis,gunicorn,redis-server,nginx-light ;;
stores) packages=postgresql-15,mariadb-server-core,mariadb-client-core,redis-server,python3-psycopg2,python3-pymysql,python3-redis ;;
node) packages=nodejs,node-ws ;;
*) echo "usage: tests/images.sh programs|postgres|systems|django|stores|node" >&2; exit 2 ;;
esac

cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/images
[ "$(cat "$cache/$name.packages" 2>/dev/null)" != "$packages" ] || exit 0
echo "building the image $name"
mkdir -p "$cache"
rm -f "$cache/$name".*
if [ "$name" = postgres ]; then
    tests/images.sh programs
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    tar -C "$root" --exclude ./usr/lib/jvm --exclude ./dev -xf "$cache/programs.tar"
    cd "$root"
    pg=usr/lib/postgresql/15 share=usr/share/postgresql/15
    programs=("$pg"/bin/{createdb,initdb,pg_amcheck,pg_dump,pg_isready,pg_restore,pgbench,postgres,psql} "$pg"/lib/{amcheck,dict_snowball,plpgsql}.so
        {bin/{cat,chmod,chown,grep,ls,mkdir,mv,rm,sh,sleep,touch},usr/bin/{head,setpriv,sqlite3}})
    mapfile -t libraries < <(chroot . ldd "${programs[@]/#//}" | grep -o '\s/[^ ]*' | cut -c3- | sort -u)
    rm -rf "$share/man"
    find "$share/extension" -type f ! -name 'plpgsql*' ! -name 'amcheck*' -delete
    # The loader's link is absolute, so only the programs of the root file system can follow it.
    chroot . tar -chf - "${programs[@]}" "${libraries[@]}" "$share" bin/busybox etc/{group,nsswitch.conf,passwd} tmp >"$cache/$name.tar"
    echo "$packages" >"$cache/$name.packages"
    exit
fi
# PostgreSQL's JIT compiler is large, and no test uses it.
bootstrap "$packages" "$cache/$name.tar" \
    --dpkgopt='path-exclude=/usr/lib/*/libLLVM*' --dpkgopt='path-exclude=/usr/lib/*/libz3*' \
    --dpkgopt='path-exclude=/usr/lib/postgresql/*/lib/bitcode/*' \
    --setup-hook='mkdir -p "$1/etc/postgresql-common" && echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.conf"'
echo "$packages" >"$cache/$name.packages"
