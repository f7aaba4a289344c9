#!/usr/bin/env bash
# Gets the release of restic that Shoal ships, and verifies it against the checksum below.
#
#   restic.sh MACHINE FILE    writes the program for x86_64 or aarch64 to FILE
#   restic.sh --version       prints its version
#
# RESTIC_DIR names a directory with restic's release files, which replaces the download. For another build, such as that of
# the tests, RESTIC_SHA256 replaces the checksum. The exit status is 2 if the file is unavailable.
set -euo pipefail

VERSION=0.18.1
case ${1:-} in
x86_64) architecture=amd64 sum=680838f19d67151adba227e1570cdd8af12c19cf1735783ed1ba928bc41f363d ;;
aarch64) architecture=arm64 sum=87f53fddde38764095e9c058a3b31834052c37e5826d2acf34e18923c006bd45 ;;
--version) exec echo $VERSION ;;
*) echo "usage: $0 x86_64|aarch64 FILE" >&2 && exit 1 ;;
esac
name=restic_${VERSION}_linux_$architecture.bz2
url=https://github.com/restic/restic/releases/download/v$VERSION/$name

fail() { echo "restic: $2" >&2; exit "$1"; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ -n "${RESTIC_DIR:-}" ]; then
    cp -- "$RESTIC_DIR/$name" "$work/$name"
elif command -v curl >/dev/null; then
    curl -fsSL --connect-timeout 10 --speed-time 30 --speed-limit 1000 --max-filesize 100000000 -o "$work/$name" "$url"
else
    wget -q -T 10 -t 1 -O "$work/$name" "$url"
fi || fail 2 "failed to get $url. Copy it to a directory, and set RESTIC_DIR"

found=$(if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi <"$work/$name")
[ "${found%% *}" = "${RESTIC_SHA256:-$sum}" ] || fail 1 "$name does not match its pinned checksum"

# Cloud images often have Python, but no bzip2.
if command -v bzip2 >/dev/null; then
    bzip2 -d
else
    python3 -c 'import bz2, sys; sys.stdout.buffer.write(bz2.decompress(sys.stdin.buffer.read()))'
fi <"$work/$name" >"$work/restic" || fail 2 "failed to unpack $name: install bzip2"
install -m 755 "$work/restic" "$2"
