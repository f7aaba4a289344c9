#!/bin/bash
# Runs a daemon that shares a memory limit with its containers, and sees it as the machine's memory.
#   small-server.sh DIRECTORY CGROUP MEBIBYTES PROGRAM ARGUMENT...
# Run it in a new mount namespace. CGROUP becomes the root of the memory hierarchy there.
set -eu
directory=$1 cgroup=$2 mebibytes=$3 hierarchy=${2%/*}
shift 3

# Copies of the mounts of other hosts would keep their disks and networks alive.
findmnt -rno TARGET | grep -E '^(/tmp/shoal-|/run/netns/)' | grep -v "^$directory/" | xargs -r umount -l 2>/dev/null || true
mount -t tmpfs tmpfs /run

mkdir -p "$cgroup/host" /run/cgroup /run/bin
if [ -e "$hierarchy/cgroup.subtree_control" ]; then
    echo +memory +cpu +pids >"$hierarchy/cgroup.subtree_control"
    echo "${mebibytes}M" >"$cgroup/memory.max"
    [ ! -e "$cgroup/memory.swap.max" ] || echo 0 >"$cgroup/memory.swap.max"
else
    echo "${mebibytes}M" >"$cgroup/memory.limit_in_bytes"
    echo 0 >"$cgroup/memory.swappiness"
fi
echo $$ >"$cgroup/host/cgroup.procs"
mount --bind "$cgroup" /run/cgroup
umount -l "$hierarchy"
mount --move /run/cgroup "$hierarchy"

sed -E "s/^(MemTotal:).*/\1 $((mebibytes * 1024)) kB/; s/^(MemFree:|MemAvailable:).*/\1 $((mebibytes * 512)) kB/" /proc/meminfo >/run/meminfo
mount --bind /run/meminfo /proc/meminfo
mount --make-rshared /

# A real server shares its CPUs with no client.
PATH=/run/bin:$PATH exec nice -n -10 "$@"
