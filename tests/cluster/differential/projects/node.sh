#!/bin/sh
# Runs Shoal. A daemon gets its own /mnt and /run, so it sees neither the projects, nor the host
# paths of other nodes, nor the sockets of the test machine.
shoal=$(readlink /mnt/shoal)
[ "$1" = daemon ] || exec "$shoal" "$@"
exec unshare --mount --propagation slave sh -ec '
    mount -t tmpfs -o size=16m,mode=755 tmpfs /mnt
    mount -t tmpfs -o size=16m,mode=755 tmpfs /run
    mkdir -p /mnt/host/a /mnt/host/b /mnt/host/c /mnt/host/d
    mount --make-rshared /
    exec "$@" --min-free-disk 0' sh "$shoal" "$@"
