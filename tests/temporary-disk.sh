#!/usr/bin/env bash
# Runs a command with a /tmp that is far from full: tests/temporary-disk.sh COMMAND...
#
# The tests keep their data roots in /tmp. A daemon reports a problem and deletes images when its disk is nearly full, even if
# many gigabytes are free. On such a disk, the command therefore gets a private /tmp in a sparse file.
set -euo pipefail

# An estimate of the space that the tests use at once, including the reservations of protected volumes.
RESERVED_GIB=12
# A daemon reports its disk from 85%.
MAX_PERCENT=84

if [ "$1" != --private ]; then
    read -r used free < <(df --output=used,avail --block-size=1G /tmp | tail -n 1)
    (((used + RESERVED_GIB) * 100 > (used + free) * MAX_PERCENT)) || exec "$@"
    echo "/tmp has $free GiB free of $((used + free)), so the tests use a separate file system"
    exec unshare --mount --propagation private "$0" --private "$@"
fi
shift

# Not in /tmp, which is in memory on many systems.
image=$(mktemp /var/tmp/shoal-disk.XXXXXX)
disk=/run/shoal-tests-disk
truncate --size 128G "$image"
mke2fs -q -t ext4 -m 0 -E lazy_itable_init,lazy_journal_init "$image"
mkdir -p "$disk"
# With discard, a deleted file also frees space on the real disk. The kernel frees the rest when the last process exits.
mount -o loop,discard,noinit_itable "$image" "$disk"
rm "$image"
chmod 1777 "$disk"

# The checkout and the caches can be in /tmp, and the logs of failed tests must outlive this file system.
export SHOAL_TEST_LOGS=${SHOAL_TEST_LOGS:-/tmp/logs-of-shoal-tests}
mkdir -p "$SHOAL_TEST_LOGS"
for directory in /tmp/*/; do
    # Another program can remove its directory meanwhile.
    mkdir -p "$disk${directory#/tmp}"
    mount --rbind "$directory" "$disk${directory#/tmp}" || [ ! -d "$directory" ]
done

mount --move "$disk" /tmp
mount --make-rshared /
cd "$PWD"
exec "$@"
