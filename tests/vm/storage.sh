# shellcheck shell=bash
# Parts of host.sh for protected volumes and backups, on the distribution's kernel and under systemd.

IMAGE_FILE=$DATA/volumes/kept/image
is_reserved() { [ $(($(stat -c '%b * %B >= %s' "$IMAGE_FILE"))) = 1 ]; }
# has_starts COUNT: the task has recorded this many starts in its volume.
has_starts() { [ "$(shoal exec kept.1 cat /data/starts | wc -l)" = "$1" ]; }

protected_volume() {
    create --name kept --stop-grace-period 0s --mount src=kept,dst=/data,volume-label=shoal.protect=true \
        busybox /bin/sh -c 'echo started >>/data/starts; sleep 100000'
    until_ok "a task writes to a protected volume" has_starts 1
    is "the volume's file system" "$(stat -f -c %T "$DATA/volumes/kept/_data")" btrfs
    ok "a snapshot is taken" shoal volume snapshot create kept first
    fstrim --all
    ok "fstrim leaves the image's space reserved" is_reserved

    mkdir -p /srv/backups
    ok "backups are set up" shoal backup init /srv/backups --recovery-file /srv/recovery
    ok "a backup is taken" shoal backup run kept
    # A restore causes another backup, so "latest" would not stay this one.
    shoal backup ls --quiet kept | head -n 1 >backup-id
    is "restic's CPU weight is lowered" "$(($(cat "$(group)/shoal-background/cpu.weight") < 100))" 1
    ok "restic's memory is limited" grep -q '^[0-9]' "$(group)/shoal-background/memory.max"
    ok "the daemon restarts" systemctl restart shoal
    until_ok "the task keeps running" has_starts 1
}

protected_volume_after_reboot() {
    until_ok "the daemon answers" eval 'shoal info >/dev/null'
    until_ok "the protected volume has its data" has_starts 2
    fstrim --all
    ok "fstrim still leaves the space reserved" is_reserved

    local source
    for source in first "$(cat backup-id)"; do
        shoal exec kept.1 sh -c 'echo later >>/data/starts'
        ok "the volume is restored from $source" shoal volume restore kept --from "$source"
        until_ok "the task restarts on the earlier data" has_starts 2
    done
}
