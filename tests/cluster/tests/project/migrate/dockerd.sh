#!/bin/sh
# Starts or restarts Debian's dockerd on a test server: dockerd.sh CGROUP
set -eu
if pid=$(cat /run/docker.pid 2>/dev/null); then
    kill "$pid"
    while [ -e /run/docker.pid ]; do sleep 0.1; done
fi
ln -sf /usr/sbin/xtables-nft-multi /usr/local/bin/iptables
setsid dockerd --cgroup-parent "/$1" --group root >>/var/log/dockerd.log 2>&1 </dev/null &
for _ in $(seq 300); do
    ! docker info >/dev/null 2>&1 || exit 0
    sleep 0.2
done
cat /var/log/dockerd.log >&2
exit 1
