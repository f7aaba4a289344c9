#!/usr/bin/env bash
# Creates a virtual machine with "shoal machine create --provider qemu", and deploys a project on it. The guest is Debian with
# cloud-init. It runs in a closed network namespace, whose only link is the guests' bridge. Needs root.
#
#   tests/vm/machine.sh SHOAL
#   tests/vm/machine.sh --prepare    only installs what is missing and makes the image
set -euo pipefail
cd "$(dirname "$0")/../.."
directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/cloud-image

prepare() {
    . tests/bootstrap.sh
    . deploy/build.sh
    # One at a time, because the emulator replaces a qemu-utils of another version.
    install_packages qemu-system-x86_64=qemu-system-x86
    install_packages qemu-img=qemu-utils syslinux mcopy=mtools mkfs.vfat=dosfstools sfdisk=fdisk mmdebstrap
    [ ! -e "$directory/disk.img" ] || return 0
    local root=$directory/root
    rm -rf --one-file-system "$root"
    mkdir -p "$directory"
    bootstrap linux-image-cloud-amd64,systemd-sysv,udev,dbus,kmod,mount,zstd,procps,iproute2,ifupdown,nftables,openssh-server,cloud-init "$root"
    rm -f "$root"/etc/ssh/ssh_host_*
    echo 'datasource_list: [NoCloud]' >"$root/etc/cloud/cloud.cfg.d/90-source.cfg"

    # The first partition has the boot loader and the kernel, and the second the root file system.
    local disk=$directory/disk.new boot=$root/boot.fat
    mkfs.vfat -C "$boot" 65536 >/dev/null
    printf 'DEFAULT linux\nLABEL linux\nKERNEL vmlinuz\nAPPEND initrd=initrd.img root=/dev/vda2 rw console=ttyS0 mitigations=off\n' >"$root/syslinux.cfg"
    mcopy -i "$boot" "$root"/{vmlinuz,initrd.img,syslinux.cfg} ::
    syslinux --install "$boot"
    rm -f "$disk"
    truncate -s 4G "$disk"
    printf '1MiB,64MiB,e,*\n65MiB,,83\n' | sfdisk --quiet "$disk"
    dd if=/usr/lib/SYSLINUX/mbr.bin of="$disk" conv=notrunc status=none
    dd if="$boot" of="$disk" bs=1M seek=1 conv=notrunc status=none
    rm "$boot"
    mke2fs -q -F -t ext4 -E offset=$((65 << 20)) -d "$root" "$disk" 4000M
    mv "$directory/disk.new" "$directory/disk.img"
    rm -rf --one-file-system "$root"
}

case ${1:?pass the program to test} in
--prepare) prepare; exit ;;
--inside) shoal=$2 ;;
# All processes of the PID namespace end with this script.
*) prepare; exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" --inside "$(realpath "$1")" ;;
esac

# The files go with the mount namespace.
mount -t tmpfs tmpfs /var/tmp
work=/var/tmp
trap '[ $? = 0 ] || tail -n 40 "$work"/config/shoal-machines/*/console.log' EXIT
cd "$work"
mkdir home etc overlay image
# The image and the program may be in the home directory.
mount --bind "$directory" image
cp "$shoal" shoal
# These hide the test machine's daemons and SSH keys, and let QEMU use the bridge.
mount -t tmpfs tmpfs /run
mount --bind home ~root
mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=overlay /etc
# As in tests/vm.sh, the guest is emulated unless ACCEL=kvm is set.
[ "${ACCEL:-}" = kvm ] || [ ! -e /dev/kvm ] || mount --bind /dev/null /dev/kvm
mkdir -p /etc/qemu
echo 'allow virbr0' >/etc/qemu/bridge.conf
ip link set lo up
ip link add virbr0 up type bridge
ip address add 192.168.122.1/24 dev virbr0
mkdir ~root/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~root/.ssh/id_ed25519
shoal() { "$work/shoal" --config "$work/config" "$@"; }

shoal machine create --provider qemu --image image/disk.img --yes --no-check --no-packages guest
echo "services: {web: {image: shoal/hello, x-routes: ['http://shop.test:80']}}" >compose.yaml
shoal deploy --yes --no-check -p shop
curl --fail --silent --show-error --noproxy '*' --retry 20 --retry-all-errors --retry-delay 1 --connect-to ::192.168.122.254: http://shop.test/ | grep shop_web
[ "$(shoal machine ls --format '{{.Name}} {{.Status}} {{.Node}}')" = 'guest running ready' ]

shoal machine rm --yes --discard-data guest
[ -z "$(shoal machine ls --quiet)" ]
echo "tests/vm/machine.sh: passed"
