#!/usr/bin/env bash
# Runs a static program in an emulated machine of its architecture, with Debian's kernel and a root
# file system that has BusyBox but no C library. guest.sh has the checks.
#
#   tests/release/vm.sh PROGRAM [TESTS...]
#
# TESTS are static test programs of shoal-runtime; the machine runs their seccomp and isolation tests.
# Needs root and Debian 12, whose package sources it uses. The machine has no network interface.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/release/static.sh"

die() { echo "tests/release/vm.sh: $*" >&2; exit 1; }

program=${1:?usage: tests/release/vm.sh PROGRAM [TESTS...]}
shift
machine=$(machine_of "$program")
case $machine in
aarch64) package=qemu-system-arm console=ttyAMA0 board=(-M virt -cpu cortex-a72) ;;
x86_64) package=qemu-system-x86 console=ttyS0 board=(-M q35 -cpu Westmere) ;;
*) die "$program is not a Linux program" ;;
esac
architecture=$(debian_architecture "$machine")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/minimal-vm-$machine
need "qemu-system-$machine" "$package"
need cpio cpio
need depmod kmod
need mke2fs e2fsprogs

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
pack() { (cd "$1" && find . | cpio --quiet --create --format newc); }

# Downloads with a package database of its own, so that the host gets no foreign architecture.
prepare() (
    local root=$work/root kernel
    mkdir -p "$cache" "$work"/apt/{lists,archives}/partial "$root"/{bin,sbin,lib,tools}
    cd "$work/apt"
    touch status
    local apt=(-qq -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o APT::Sandbox::User=root
        -o "Dir::State=$PWD" -o "Dir::State::status=$PWD/status" -o "Dir::Cache=$PWD")
    apt-get "${apt[@]}" update
    kernel=$(apt-cache "${apt[@]}" depends "linux-image-cloud-$architecture" | sed -n 's/^ *Depends: linux-image-//p')
    apt-get "${apt[@]}" download "linux-image-$kernel" busybox-static
    for file in *.deb; do dpkg -x "$file" unpacked; done
    mv unpacked/boot/vmlinuz-* "$cache/kernel"
    mv unpacked/lib/modules "$root/lib/"
    mv unpacked/bin/busybox "$root/bin/"
    depmod --basedir "$root" "$kernel"

    # These programs need glibc, so they run in a chroot.
    apt-get "${apt[@]}" install --download-only --no-install-recommends curl dnsmasq-base
    for file in archives/*.deb; do dpkg -x "$file" "$root/tools"; done
    rm -r "$root/tools/usr/share"
    pack "$root" >"$cache/partial"
    mv "$cache/partial" "$cache/base.cpio"
)
[ -f "$cache/base.cpio" ] || prepare

mkdir -p "$work"/disk/job/{deps,examples} "$work/boot"
# The runtime's tests use this file as their supervisor.
ln -s ../shoal "$work/disk/job/examples/supervisor"
install -m 755 "$program" "$work/disk/job/shoal"
[ $# = 0 ] || install -m 755 "$@" "$work/disk/job/deps/"
mke2fs -q -t ext4 -d "$work/disk" "$work/disk.img" 4G >/dev/null
install -m 755 "$here/init.sh" "$work/boot/init"
cp "$here/guest.sh" "$work/boot/"
{ cat "$cache/base.cpio" && pack "$work/boot"; } >"$work/initrd"

timeout --foreground "${VM_TIMEOUT:-1800}" "qemu-system-$machine" "${board[@]}" -m 2048 -nodefaults -no-reboot -display none -serial stdio \
    -device virtio-rng-pci -drive "file=$work/disk.img,format=raw,if=virtio,cache=unsafe" -kernel "$cache/kernel" -initrd "$work/initrd" \
    -append "console=$console quiet loglevel=3 panic=-1 mitigations=off cryptomgr.notests" </dev/null | tee "$work/console"
grep -q '^VM-STATUS 0' "$work/console" || die "a check failed on $machine"
