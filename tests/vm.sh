#!/usr/bin/env bash
# Boots Debian with its own kernel, systemd and cgroup v2 in a virtual machine, installs Shoal there
# as a user does, and runs tests/vm/host.sh.
#
#   tests/vm.sh                    builds shoal and its tests, and runs everything
#   tests/vm.sh --shoal FILE       takes that program
#   tests/vm.sh --release DIR      takes the program and the installer that deploy/release.sh has built
#   tests/vm.sh --tests A,B        also runs the end-to-end tests whose names contain A or B: isolation,health,…
#   tests/vm.sh --only A,B         only these parts of host.sh, after the installation: firewalls,users_containers,…
#   tests/vm.sh --only node_add    only the installation by "shoal node add"
#   tests/vm.sh --node-reboot      only "shoal node reboot", from outside the machine (tests/vm/node_reboot.sh)
#   tests/vm.sh --home             only servers behind NAT, as namespaces of the machine (tests/vm/home.sh)
#   tests/vm.sh --debian 13        boots Debian 13 instead of 12
#   tests/vm.sh --selinux          boots with SELinux enforcing and runs the parts that Debian's policy permits
#   tests/vm.sh --selinux-cluster  only a cluster with that machine and a server without SELinux (tests/vm/selinux.sh)
#   tests/vm.sh --prepare          only installs what is missing and makes the image
#
# Needs root, Debian or Ubuntu, and 4 GB of disk. It takes 30 to 80 minutes, or less with
# ACCEL=kvm. The VM has no external network. Every run starts from the same image, which is cached
# in VM_DIR (~/.cache/shoal-tests/vm).
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/bootstrap.sh

TARGET=${CARGO_TARGET_DIR:-$PWD/target}
VM_DIR=${VM_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/vm}
ACCEL=${ACCEL:-tcg}
# Emulated CPUs wait for each other on a busy host, and newer instruction sets are slow to emulate.
case $ACCEL in tcg*) MODEL=Westmere DEFAULT_CPUS=1 ;; *) MODEL=max DEFAULT_CPUS=2 ;; esac
# Packages that a user's host may have. Their services are disabled.
PACKAGES=systemd-sysv,libpam-systemd,dbus,kmod,procps,iproute2,nftables,curl,ca-certificates,busybox-static,python3-minimal,ufw,firewalld,crun,runc,apparmor,openssh-server,nfs-kernel-server,xfsprogs,e2fsprogs,qemu-user-static
PACKAGES+=,udev,network-manager,selinux-policy-default,policycoreutils,restic,btrfs-progs
PACKAGES+=,passt,uidmap,dbus-user-session,lxc,nginx-light,git
KERNEL=linux-image-cloud-amd64

die() { echo "tests/vm.sh: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || die "making the image needs root: sudo -E tests/vm.sh"

prepare() {
    local packages=()
    command -v qemu-system-x86_64 >/dev/null || packages+=(qemu-system-x86 seabios)
    command -v mmdebstrap >/dev/null || packages+=(mmdebstrap)
    command -v mke2fs >/dev/null || packages+=(e2fsprogs)
    if [ "${#packages[@]}" -gt 0 ]; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
    fi
    [ "$(cat "$VM_DIR/packages" 2>/dev/null)" != "$PACKAGES,$KERNEL" ] || return 0
    mkdir -p "$VM_DIR"
    local root=$VM_DIR/rootfs
    rm -rf --one-file-system "$root"
    bootstrap "$PACKAGES,$KERNEL,zstd,mount" "$root"
    cp "$root"/boot/vmlinuz-* "$VM_DIR/vmlinuz"
    cp "$root"/boot/initrd.img-* "$VM_DIR/initrd"
    echo host >"$root/etc/hostname"
    for service in NetworkManager firewalld ufw nftables ssh nginx lxc-net apt-daily.timer apt-daily-upgrade.timer; do
        chroot "$root" systemctl disable --quiet "$service" 2>/dev/null || true
    done
    # This script unpacks the job, runs it, and prints its exit status on the console.
    cat >"$root/usr/local/sbin/job" <<'JOB'
#!/bin/bash
exec >/dev/ttyS0 2>&1 </dev/null
mkdir -p /job
[ -e /job/run.sh ] || tar -xf /dev/vdb -C /job
cd /job
bash ./run.sh
status=$?
[ ! -e /job/reboot ] || { rm /job/reboot; exec systemctl reboot; }
echo "VM-STATUS $status"
sync
systemctl poweroff --force
JOB
    chmod 755 "$root/usr/local/sbin/job"
    cat >"$root/etc/systemd/system/job.service" <<'UNIT'
[Unit]
After=basic.target network.target
[Service]
Type=exec
ExecStart=/usr/local/sbin/job
# Keep the job's background processes running when it exits.
KillMode=process
[Install]
WantedBy=multi-user.target
UNIT
    chroot "$root" systemctl enable --quiet job.service
    sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
    # Labelling the files at the first boot would take minutes in every run.
    unshare --mount --propagation private chroot "$root" sh -c \
        'mount -t proc proc /proc && setfiles -m -F -e /proc /etc/selinux/default/contexts/files/file_contexts /'
    truncate -s 10G "$VM_DIR/disk.new"
    mke2fs -q -t ext4 -E lazy_itable_init=1 -d "$root" "$VM_DIR/disk.new"
    mv "$VM_DIR/disk.new" "$VM_DIR/disk.img"
    rm -rf --one-file-system "$root"
    echo "$PACKAGES,$KERNEL" >"$VM_DIR/packages"
}

# Boots the VM with the directory $1 as /job, runs /job/run.sh, and returns its exit status.
# Further arguments go to QEMU.
boot() {
    local run status
    run=$(mktemp -d "$VM_DIR/run.XXXX")
    tar -cf "$run/job.tar" -C "$1" .
    shift
    truncate -s %1M "$run/job.tar"
    # Writes go to a temporary copy of the image. With norandmaps, the emulator can reuse its
    # translation of a program at the next start.
    TMPDIR=$run timeout --foreground "${VM_TIMEOUT:-10800}" qemu-system-x86_64 -M q35 -accel "$ACCEL" -cpu "$MODEL" -smp "${CPUS:-$DEFAULT_CPUS}" \
        -m "${MEM:-3072}" -nodefaults -display none -serial stdio -device virtio-rng-pci "$@" \
        -kernel "$VM_DIR/vmlinuz" -initrd "$VM_DIR/initrd" \
        -drive "file=$VM_DIR/disk.img,format=raw,if=virtio,snapshot=on" \
        -drive "file=$run/job.tar,format=raw,if=virtio,readonly=on" \
        -append "root=/dev/vda rw console=ttyS0 quiet loglevel=3 panic=10 mitigations=off norandmaps systemd.show_status=0 systemd.mask=serial-getty@ttyS0.service systemd.mask=lxc-net.service $security" \
        </dev/null | tee "$run/console" || true
    status=$(tr -d '\r' <"$run/console" | sed -n 's/^VM-STATUS //p' | tail -n 1)
    rm -rf "$run"
    return "${status:-255}"
}

release='' shoal='' tests='' only='' debian=12 security='' prepare_only='' outside='' home=''
while [ $# -gt 0 ]; do
    case $1 in
    --prepare) prepare_only=yes ;;
    --node-reboot) outside=node_reboot.sh ;;
    --selinux-cluster) security='security=selinux' outside=selinux.sh ;;
    --home) home=yes ;;
    --debian) debian=${2:?--debian needs a version}; shift ;;
    --selinux) security='security=selinux' only=${only:-compose_project,add_outside,with_networkd,selinux} ;;
    --shoal) shoal=${2:?--shoal needs a file}; shift ;;
    --release) release=${2:?--release needs a directory}; shoal=$(echo "$release"/shoal-*-linux-x86_64); shift ;;
    --tests) tests=${2:?--tests needs names}; shift ;;
    --only) only=${2:?--only needs names}; shift ;;
    *) die "unknown argument $1; there are --shoal FILE, --release DIR, --tests NAMES, --only NAMES, --node-reboot, --home, --debian VERSION, --selinux, --selinux-cluster and --prepare" ;;
    esac
    shift
done
case $debian in
12) DEBIAN_SUITE=bookworm ;;
13) DEBIAN_SUITE=trixie ;;
*) die "--debian must be 12 or 13" ;;
esac
VM_DIR+=/$DEBIAN_SUITE
prepare
[ -z "$prepare_only" ] || exit 0
job=$(mktemp -d)
trap 'rm -rf "$job"' EXIT
mkdir -p "$job/debug/deps"
# The whole workspace is selected so that the build of tests/run.sh is reused.
if [ -z "$shoal" ] || [ -n "$tests" ]; then
    built=$(cargo test --locked --workspace --no-run --message-format json-render-diagnostics |
        sed -n 's|.*"executable":"\([^"]*/cluster-[0-9a-f]*\)".*|\1|p')
fi
install -m 755 "${shoal:-$TARGET/debug/shoal}" "$job/debug/shoal"
[ -n "$release" ] || strip "$job/debug/shoal"
if [ -n "$home" ]; then
    cp tests/cluster/src/server.sh "$job/"
    cp tests/vm/home.sh "$job/run.sh"
    # Five daemons share one emulated CPU, and would miss their timeouts on a slow or busy host. With
    # -icount, the guest's clock advances by 2 ns for each instruction, however long the host takes.
    clock=()
    [ "$ACCEL,${CPUS:-1}" != tcg,1 ] || clock=(-icount shift=1)
    boot "$job" "${clock[@]}"
    exit
fi
if [ -n "$outside" ]; then
    # The machine is reachable only from this network namespace.
    export -f boot
    export VM_DIR ACCEL MODEL DEFAULT_CPUS security
    unshare --net bash "tests/vm/$outside" "$job"
    exit
fi
if [ -n "$tests" ]; then
    install -m 755 "$built" "$job/debug/deps/cluster"
    strip "$job/debug/deps/cluster"
    echo "${tests//,/ }" >"$job/tests"
    # The machine has neither Docker nor a compiler.
    install -D -m 755 "$(command -v docker)" "$job/tools/docker"
    for program in flows reach; do
        cc -static -O1 -o "$job/tools/$program" "tests/cluster/programs/$program.c"
    done
fi
[ -z "$only" ] || echo "${only//,/ }" >"$job/only"
OUT=$job/package DPKG_DEB_COMPRESSOR_TYPE=none RESTIC=$(command -v restic) deploy/package.sh --binary "$job/debug/shoal" >/dev/null
rm "$job"/package/*.tar.gz
[ -z "$release" ] || install -D -t "$job/published" "$release"/{install.sh,SHA256SUMS} "$shoal.tar.gz"
cp -a deploy "$job/deploy"
cp -a examples/static-site "$job/"
mkdir "$job/docs"
cp docs/operations.md "$job/docs/"
cp tests/vm/*.sh "$job/"
mv "$job/host.sh" "$job/run.sh"
boot "$job"
