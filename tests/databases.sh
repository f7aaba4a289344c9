#!/usr/bin/env bash
# Builds the root file system of the slow tier's database images: PostgreSQL 15 and 16, Redis 7 and 8, and MariaDB.
# Each server is in /opt/NAME. Debian has only one version of each, so the others come from conda-forge.
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/dependencies.sh

cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests
[ ! -f "$cache/images/databases.tar" ] || exit 0
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
mkdir -p "$cache/images" "$root"/{bin,etc,opt,tmp}

# Copies files to the same paths in the image, with the libraries that they need.
copy() {
    { printf '%s\n' "$@"; ldd "$@" 2>/dev/null | grep -o '\s/[^ ]*' | cut -c2- || true; } |
        xargs realpath -s | sort -u | xargs cp -rLn --parents -t "$root"
}

for package in postgresql=15 postgresql=16 redis-server=7.2 redis-server=8; do
    prefix=$cache/databases/${package/=/-}
    [ -d "$prefix/bin" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$package"
    case $package in
    postgresql*)
        copy "$prefix"/bin/{initdb,pg_dumpall,pg_dump,pg_isready,postgres,psql} "$prefix"/lib/{dict_snowball,plpgsql}.so \
            "$prefix"/share/{*.sql,*.sample,*.bki,*.txt,extension,timezonesets,tsearch_data,zoneinfo}
        ;;
    *) copy "$prefix"/bin/redis-{cli,server} ;;
    esac
    ln -s "$prefix" "$root/opt/${package/=/-}"
done

unpack mariadb mariadb-server-core mariadb-client-core
copy "$cache"/mariadb/usr/{sbin/mariadbd,bin/mariadb,share/m[ay][rs]*}
ln -s "$cache/mariadb/usr" "$root/opt/mariadb"

cp "$(command -v busybox)" "$root/bin/"
chroot "$root" /bin/busybox --install -s /bin
printf '%s\n' root:x:0:0::/:/bin/sh postgres:x:999:999::/tmp:/bin/sh >"$root/etc/passwd"
chmod -R a+rX "$root"
chmod 1777 "$root/tmp"
tar -C "$root" -cf "$cache/images/databases.new" .
mv "$cache/images/databases."{new,tar}
