#!/usr/bin/env bash
# Builds binary packages: a .deb, and an archive for other Linux distributions.
#
#   deploy/package.sh                  builds the binary for glibc 2.31 and newer (Debian 11, RHEL 9, Ubuntu 20.04)
#   deploy/package.sh --binary FILE    packages that binary
#
# The packages are written to target/package, or to the directory $OUT. Needs rustup, Python with venv, and access to PyPI to
# download the linker for older C libraries, which is cached in target/zig. Without `dpkg-deb`, only the archive is built.
set -euo pipefail
cd "$(dirname "$0")/.."
. deploy/build.sh

GLIBC=2.31
TARGET=${CARGO_TARGET_DIR:-$PWD/target}
OUT=${OUT:-$TARGET/package}

die() { echo "package: $*" >&2; exit 1; }
say() { echo "package: $*"; }

binary=
while [ $# -gt 0 ]; do
    case $1 in
    --binary)
        [ $# -ge 2 ] || die "--binary needs a file"
        binary=$(realpath "$2")
        shift
        ;;
    -h | --help)
        sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0"
        exit 0
        ;;
    *) die "unknown argument $1; use --binary FILE or --help" ;;
    esac
    shift
done

machine=$(uname -m)
case $machine in
x86_64) architecture=amd64 ;;
aarch64) architecture=arm64 ;;
*) die "there is no build for $machine; x86_64 and aarch64 are supported" ;;
esac

if [ -z "$binary" ]; then
    zig=$TARGET/zig
    if [ ! -x "$zig/bin/cargo-zigbuild" ]; then
        say "installing a linker for older C libraries in $zig"
        python3 -m venv "$zig" || die "python3 with venv is missing: apt-get install python3-venv"
        "$zig/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.17.1
    fi
    # Compile C code with the usual compiler, and use zig only as the linker.
    export "CC_${machine}_unknown_linux_gnu=cc" "AR_${machine}_unknown_linux_gnu=ar"
    PATH=$zig/bin:$PATH run_cargo zigbuild --profile dist --locked --package shoal --target "$machine-unknown-linux-gnu.$GLIBC"
    binary=$TARGET/$machine-unknown-linux-gnu/dist/shoal
fi
version=$("$binary" --version | cut -d ' ' -f 2) || die "$binary does not run on this machine"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$OUT"

# Build the archive. install.sh and uninstall.sh expect their files in the same directory.
name=shoal-$version-linux-$machine
mkdir "$work/$name"
install -m 755 "$binary" "$work/$name/shoal"
cp deploy/{install.sh,uninstall.sh,docker-compat.sh,shoal.service,firewall.md} LICENSE README.md "$work/$name/"
cp -r deploy/monitoring "$work/$name/"
mkdir "$work/$name/docs"
cp docs/*.md "$work/$name/docs/"
tar -C "$work" --owner=0 --group=0 --sort=name -czf "$OUT/$name.tar.gz" "$name"
say "created $OUT/$name.tar.gz"

command -v dpkg-deb >/dev/null || { say "skipping the .deb: dpkg-deb is missing"; exit 0; }
root=$work/deb
mkdir -p "$root/DEBIAN"
# postinst creates the docker link: as a file of the package it would conflict with Docker's packages.
DESTDIR=$root PREFIX=/usr UNITS=/usr/lib/systemd/system "$work/$name/install.sh" --no-docker >/dev/null
gzip -n9 "$root"/usr/share/man/man1/*.1
# Debian expects the licence at this path.
mv "$root/usr/share/doc/shoal/LICENSE" "$root/usr/share/doc/shoal/copyright"
# dpkg sorts 0.4.0~dev before 0.4.0, but 0.4.0-dev after it.
version=${version/-/\~}
cat >"$root/DEBIAN/control" <<CONTROL
Package: shoal
Version: $version
Architecture: $architecture
Maintainer: The Shoal project
Section: admin
Priority: optional
Installed-Size: $(du -sk "$root/usr" | cut -f 1)
Depends: libc6 (>= $GLIBC), ca-certificates
Recommends: tzdata
Description: container orchestrator with the commands of Docker Swarm
 Runs services across machines with a single self-contained binary:
 replicated state, containers, networks and the Docker Engine API.
CONTROL
cp deploy/debian/* "$root/DEBIAN/"
chmod 755 "$root"/DEBIAN/{postinst,prerm,postrm}
package=$OUT/shoal_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
say "created $package"
