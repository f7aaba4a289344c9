#!/bin/sh
# Prints the raw state of the container that runs it. tests/differential/probe.rs interprets the output.
# It starts three processes, and does not depend on PATH, the user or a writable directory.

# With cgroup v2 and the host's cgroup namespace, the container's cgroup is below the mount point.
v2=/sys/fs/cgroup
while IFS=: read -r number _ path; do
    [ "$number" = 0 ] && [ -d "$v2$path" ] && v2=$v2$path
done </proc/self/cgroup
v1=/sys/fs/cgroup

echo "@probe values"
echo "args $*"
echo "cwd $PWD"
case $$ in 1) echo "pid 1" ;; *) echo "pid other" ;; esac
for fd in 0 1 2; do [ -t $fd ] && echo "terminal $fd"; done
for fd in 3 4 5 6 7 8 9; do [ -e /proc/$$/fd/$fd ] && echo "inherited-fd $fd"; done

echo "@probe environment"
/bin/tr '\0\n' '\n ' </proc/$$/environ

echo "@probe paths"
/bin/stat -c '%n|%A|%u:%g|%t:%T|%N' /proc/self/ns/* /dev /dev/* /dev/pts/ptmx / /etc/hosts /etc/hostname /etc/resolv.conf /etc/mtab \
    /.dockerenv /tmp /data /data/* /mnt /mnt/* /work /work/* 2>/dev/null

echo "@probe files"
/bin/grep -sH '' /proc/self/status /proc/self/limits /proc/self/mountinfo /proc/self/cgroup /proc/self/oom_score_adj \
    /proc/sys/kernel/hostname /proc/sys/kernel/domainname \
    /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range \
    /proc/net/route /proc/net/if_inet6 /sys/class/net/eth*/mtu /sys/class/net/eth*/address \
    /etc/hosts /etc/hostname /etc/resolv.conf \
    $v1/memory/memory.limit_in_bytes $v1/memory/memory.memsw.limit_in_bytes $v1/memory/memory.soft_limit_in_bytes \
    $v1/memory/memory.swappiness $v1/memory/memory.oom_control $v1/cpu/cpu.shares $v1/cpu/cpu.cfs_*_us $v1/pids/pids.max \
    $v1/devices/devices.list $v1/blkio/blkio.throttle.*_device \
    "$v2/memory.max" "$v2/memory.swap.max" "$v2/memory.low" "$v2/cpu.weight" "$v2/cpu.max" "$v2/pids.max" "$v2/io.max"
echo "@probe end"
