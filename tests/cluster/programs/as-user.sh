#!/bin/bash
# Runs Shoal as the user "nobody", on a host that an administrator has prepared for rootless mode.
#   as-user.sh DIRECTORY CGROUP PROGRAM ARGUMENT...
# Run it in a new mount namespace. It changes only DIRECTORY and the cgroups named CGROUP.
set -eu
directory=$1 cgroup=$2 program=$3 user=65534
shift 3

# Copies of the mounts of other tests would keep their disks busy.
findmnt -rno TARGET | grep -E '^(/tmp/shoal-|/run/netns/)' | xargs -r umount -l 2>/dev/null || true

chown $user:$user "$directory"
[ -e "$directory/subids" ] || echo nobody:3000000:65536 >"$directory/subids"
echo 'nameserver 127.0.0.53' >"$directory/resolv.conf"
mount --bind "$directory/subids" /etc/subuid
mount --bind "$directory/subids" /etc/subgid
mount --bind "$directory/resolv.conf" /etc/resolv.conf
mount -t tmpfs tmpfs /dev/net
mknod -m 666 /dev/net/tun c 10 200
# The build may be in a private directory.
touch "$directory/shoal"
mount --bind "$program" "$directory/shoal"

# Like systemd, this delegates neither cpuset nor io.
for hierarchy in /sys/fs/cgroup{,/unified,/memory,/cpu,/cpuacct,/pids}; do
    [ -e "$hierarchy/cgroup.procs" ] || continue
    mkdir -p "$hierarchy/$cgroup/$$"
    if [ "$hierarchy" = /sys/fs/cgroup ]; then
        echo +memory +cpu +pids | tee "$hierarchy"{,/"$cgroup"}/cgroup.subtree_control >/dev/null
    fi
    chown -R $user:$user "$hierarchy/$cgroup"/{cgroup.procs,$$}
    echo $$ >"$hierarchy/$cgroup/$$/cgroup.procs"
done

cd "$directory"
export HOME=$directory XDG_RUNTIME_DIR=$directory/runtime PATH=/usr/local/bin:/usr/bin:/bin
unset XDG_CONFIG_HOME XDG_DATA_HOME
exec setpriv --reuid $user --regid $user --clear-groups "$directory/shoal" "$@"
