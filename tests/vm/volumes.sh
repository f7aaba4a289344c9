# shellcheck shell=bash
# Parts of host.sh for the volume features that need the kernel's NFS and quota support.

nfs_volumes() {
    local export=/srv/nfs-test version pid
    mkdir -p $export/v3 $export/v4.2 $export/service $export/populated
    ok "the NFS server runs" systemctl start nfs-server
    ok "it exports a directory" exportfs -o rw,no_root_squash,no_subtree_check "127.0.0.1:$export"
    # A new server refuses to open files during its grace period.
    echo Y >/proc/fs/nfsd/v4_end_grace 2>/dev/null
    unmounted() { ! grep -q "$DATA/volumes/.* nfs" /proc/mounts; }
    for version in 3 4.2; do
        shoal volume create -o type=nfs -o "o=addr=localhost,vers=$version,nolock" -o "device=:$export/v$version" "nfs$version" >/dev/null
        has "a container mounts NFS $version" \
            "$(shoal run --rm -v "nfs$version:/data" busybox /bin/sh -c 'echo written >/data/file; cat /proc/mounts' 2>&1)" "vers=$version"
        is "the server has its file" "$(cat "$export/v$version/file")" written
        until_ok "the volume is unmounted after its last user" unmounted
        ok "the volume is removed" shoal volume rm "nfs$version"
        is "the server keeps the file" "$(cat "$export/v$version/file")" written
    done

    shoal volume create -o type=nfs4 -o "device=127.0.0.1:$export/populated" populated >/dev/null
    ok "a container runs from an NFS volume that its image populates" shoal run --rm -v populated:/bin busybox /bin/ls /bin/busybox
    is "the server has the image's links" "$(readlink $export/populated/sh)" busybox
    shoal volume create -o type=nfs4 -o "device=127.0.0.1:$export/missing" missing >/dev/null
    refused "a path that the server lacks" "error while mounting volume 'missing'" shoal run --rm -v missing:/data busybox /bin/ls

    create --name shared --replicas 2 --stop-grace-period 0s \
        --mount "type=volume,src=shared,dst=/data,volume-opt=type=nfs4,volume-opt=device=127.0.0.1:$export/service" \
        busybox /bin/sh -c 'echo started >>/data/log; sleep 100000'
    until_ok "two tasks share an NFS volume" eval "[ \"\$(grep -c started $export/service/log)\" = 2 ] && run shared 2"
    pid=$(pids shared | head -n 1)
    ok "the daemon restarts" systemctl restart shoal
    has "a task keeps its mount" "$(cat "/proc/$pid/root/data/log")" started
    until_ok "the service is removed" shoal service rm shared
    until_ok "the new daemon unmounts the volume" unmounted
    until_ok "the volumes are removed" shoal volume rm --force shared populated missing
    exportfs -u "127.0.0.1:$export"
    rm -rf $export
}

quotas() {
    quotas_on xfs
    modprobe quota_v2
    quotas_on ext4 -O quota,project
}

# quotas_on FILE_SYSTEM MKFS_OPTIONS...: runs a second daemon whose data root has project quotas.
quotas_on() {
    local kind=$1 disk=/mnt/quota pid roots client
    shift
    roots=(--data-root "$disk/data" --exec-root /run/quota)
    client=(shoal --host unix:///run/quota.sock)
    mkdir -p $disk
    truncate -s 320M /var/tmp/quota.img
    ok "$kind: a file system" "mkfs.$kind" -q "$@" /var/tmp/quota.img
    ok "$kind: it is mounted with project quotas" mount -o loop,prjquota /var/tmp/quota.img $disk
    ip netns add quota
    nsenter --net=/run/netns/quota shoal daemon "${roots[@]}" --pidfile /run/quota.pid --host unix:///run/quota.sock 2>/tmp/quota.log &
    pid=$!
    until_ok "$kind: the daemon answers" "${client[@]}" import /tmp/busybox.tar busybox
    # write FILE MIB RUN_OPTIONS...
    write() { "${client[@]}" run --network none "${@:3}" busybox /bin/dd if=/dev/zero "of=$1" bs=1M "count=$2" conv=fsync; }
    # XFS reports a project's limit as a full disk.
    local full="No space left"
    [ "$kind" = xfs ] || full="quota exceeded"

    ok "$kind: a volume with a size" "${client[@]}" volume create -o size=8m small
    ok "$kind: and another" "${client[@]}" volume create -o size=32m large
    ok "$kind: a file within the size" write /data/a 4 --rm -v small:/data
    refused "$kind: a file beyond the size" "$full" write /data/b 6 --rm -v small:/data
    ok "$kind: the other volume has its own limit" write /data/a 16 --rm -v large:/data
    ok "$kind: the full volume is removed" "${client[@]}" volume rm small
    ok "$kind: a new volume gets its own size" write /data/a 12 --rm --mount type=volume,dst=/data,volume-opt=size=16m

    ok "$kind: a layer within its size" write /tmp/a 4 --rm --storage-opt size=8m
    refused "$kind: a layer beyond its size" "$full" write /tmp/a 12 --name limited --storage-opt size=8m
    refused "$kind: the limit holds after a restart" "$full" "${client[@]}" start --attach limited
    ok "$kind: files of the image can be changed" \
        "${client[@]}" run --rm --network none --storage-opt size=8m busybox /bin/sh -c 'busybox touch /bin/busybox && busybox rm /bin/ls'
    ok "$kind: other containers have no limit" write /tmp/a 12 --rm

    kill $pid
    wait $pid
    ok "$kind: purge" nsenter --net=/run/netns/quota shoal purge "${roots[@]}"
    ip netns delete quota
    until_ok "$kind: the file system is unmounted" umount $disk
    rm -f /var/tmp/quota.img
}
