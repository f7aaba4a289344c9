#!/bin/sh
# Replaces systemctl on a test server, which has its own PID and mount namespaces. A reboot ends all
# processes except sshd, and changes the boot ID. If /broken exists, the daemon does not start again.
[ -d /run/sshd-test ] || { echo "systemctl.sh: not on a test server" >&2; exit 1; }

case $1 in
is-enabled) [ -e /disabled ] && echo disabled || echo enabled ;;
is-system-running) [ -e /run/stopping ] && echo stopping || echo running ;;
reboot) setsid "$0" restart-server >>/var/log/shoal.log 2>&1 </dev/null & ;;
restart-server)
    date +%s >>/reboots
    touch /run/stopping
    daemon=$(cat /run/shoal.pid)
    kill "$daemon"
    while grep -qs '^State:.[^Z]' "/proc/$daemon/status"; do sleep 0.1; done
    for process in /proc/[0-9]*; do
        case ${process#/proc/} in 1 | $$) ;; *) kill -9 "${process#/proc/}" ;; esac
    done
    sleep 1

    awk '$2 ~ "^/(run|var/lib)/shoal" { print $2 }' /proc/mounts | sort -r | xargs -r umount -l
    rm -rf --one-file-system /run/shoal /run/shoal.pid /run/stopping
    cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
    [ ! -e /broken ] || exit 0
    exec shoal daemon --group shoal
    ;;
*) exit 1 ;;
esac
