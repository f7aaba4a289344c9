#!/bin/busybox sh
# PID 1 of the machine that vm.sh starts.
# shellcheck shell=sh
set -e
export PATH=/var/job:/bin HOME=/root

# Containers need pivot_root(2), which does not work on the initial root mount.
if [ ! -d /new ]; then
    /bin/busybox --install -s /bin
    ln -s /bin/busybox /sbin/modprobe
    mkdir -p /new /dev /etc /proc /root /run /sys /tmp /var /tools/dev
    mount --bind / /new
    cd /new
    mount --move . /
    exec chroot . /init
fi

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mount -t tmpfs tmpfs /run
mount --bind /dev /tools/dev
for module in virtio_pci virtio_blk virtio-rng ext4 overlay dummy; do modprobe $module || true; done
mount -t ext4 /dev/vda /var
mkdir -m 1777 /var/tmp
mount --bind /var/tmp /tmp

hostname minimal
ip link set lo up
ip address add 192.0.2.2/24 dev dummy0
ip link set dummy0 up
ip route add default via 192.0.2.1

status=0
sh /guest.sh || status=$?
[ $status = 0 ] || tail -n 30 /var/*.log || true
echo "VM-STATUS $status"
poweroff -f
