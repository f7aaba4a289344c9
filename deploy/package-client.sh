#!/usr/bin/env bash
# Builds the archive for a laptop: a client, and the Linux programs that "shoal node add" installs on servers.
#
#   deploy/package-client.sh PLATFORM CLIENT [LINUX_ARCHIVE...]
#
# PLATFORM is a name such as macos-aarch64 or windows-x86_64. CLIENT is the program that "cargo build --release --package shoal"
# creates on that platform. Each LINUX_ARCHIVE is a .tar.gz from deploy/package.sh, of the same version. The archive is written to
# target/package, or to the directory $OUT. It includes the licence notices in the file $NOTICES, which deploy/release.sh sets.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
OUT=${OUT:-${CARGO_TARGET_DIR:-$root/target}/package}

die() { echo "package-client: $*" >&2; exit 1; }

[ $# -ge 2 ] || die "usage: $0 PLATFORM CLIENT [LINUX_ARCHIVE...]"
platform=$1 client=$2
shift 2
[[ $platform =~ ^(linux|macos|windows)-(x86_64|aarch64)$ ]] || die "unknown platform $platform; use a name such as macos-aarch64"
[ -f "$client" ] || die "$client is not a file"
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
name=shoal-$version-client-$platform
program=shoal
[[ $platform != windows-* ]] || program=shoal.exe

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/$name" "$OUT"
install -m 755 "$client" "$work/$name/$program"
for archive in "$@"; do
    directory=$(basename "$archive" .tar.gz)
    machine=${directory#"shoal-$version-linux-"}
    [[ $machine =~ ^(x86_64|aarch64)$ ]] || die "$archive is not a Linux archive of version $version; build one with deploy/package.sh"
    tar -xzOf "$archive" "$directory/shoal" >"$work/$name/shoal-linux-$machine"
    chmod 755 "$work/$name/shoal-linux-$machine"
    if tar -tzf "$archive" "$directory/shoal-restic" >/dev/null 2>&1; then
        tar -xzOf "$archive" "$directory/shoal-restic" >"$work/$name/restic-linux-$machine"
    fi
done
[ -z "${NOTICES:-}" ] || cp "$NOTICES" "$work/$name/THIRD-PARTY-NOTICES"
"$root/deploy/copy-manual.sh" "$work/$name"
tar -C "$work" -czf "$OUT/$name.tar.gz" "$name"
echo "package-client: created $OUT/$name.tar.gz"
