#!/usr/bin/env bash
# Removes Shoal from this machine: the service, all containers and networks, the state, and the binary.
#
#   uninstall.sh               asks for confirmation
#   uninstall.sh --yes         does not ask
#   uninstall.sh --keep-data   keeps /var/lib/shoal, with the cluster state, images and logs
#
# A node that is in a swarm leaves it first (shoal swarm leave). After an error, run the script again to continue.
set -euo pipefail

DATA=/var/lib/shoal
RUN=/run/shoal

die() { echo "uninstall: $*" >&2; exit 1; }
say() { echo "uninstall: $*"; }

yes=no keep=no
for word in "$@"; do
    case $word in
    --yes) yes=yes ;;
    --keep-data) keep=yes ;;
    -h | --help)
        sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0"
        exit 0
        ;;
    *) die "unknown argument $word; use --yes, --keep-data or --help" ;;
    esac
done
[ "$(id -u)" = 0 ] || die "uninstalling needs root: sudo $0"

if [ "$yes" = no ]; then
    [ -t 0 ] || die "cannot ask for confirmation without a terminal; pass --yes"
    printf 'This removes Shoal from this machine%s. Continue? [y/N] ' \
        "$([ $keep = yes ] || echo ', stops all its containers and erases its data')"
    read -r answer
    case $answer in y | Y | yes) ;; *) die "nothing was changed" ;; esac
fi

# sudo's PATH may not include the installed binary, and root's context may select another daemon.
shoal() { SHOAL_HOST=${SHOAL_HOST:-${DOCKER_HOST:-unix://$RUN/shoal.sock}} /usr/local/bin/shoal "$@"; }
if [ -e /etc/systemd/system/shoal.service ]; then
    state=$(shoal info --format '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}' 2>/dev/null || true)
    if [ -z "$state" ] && [ "$keep" = no ] && [ -e "$DATA/swarm/membership.json" ]; then
        say "this node is in a swarm, but its daemon is not responding: start it (systemctl start shoal) so that the node can leave"
        die "nothing was changed; use --keep-data to uninstall without leaving the swarm"
    fi
    if [ "$state" = "active true" ] && [ "$keep" = no ]; then
        say "this node is a manager, and removing it may break the quorum. First run shoal node demote on another manager,"
        say "or shoal swarm leave --force here, if it is the last manager"
        die "nothing was changed"
    fi
    [ "${state%% *}" != active ] || [ "$keep" = yes ] || shoal swarm leave
    if [ -d /run/systemd/system ]; then
        systemctl disable --quiet --now shoal.service || true
    elif pid=$(cat /run/shoal.pid 2>/dev/null) && grep -qsa 'shoal.daemon' "/proc/$pid/cmdline"; then
        kill "$pid"
        while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 0.1; done
    fi
fi
if [ "$keep" = no ] && { [ -e "$DATA" ] || [ -e "$RUN" ]; }; then
    [ -x /usr/local/bin/shoal ] || die "/usr/local/bin/shoal is missing, but it is needed to remove the data: install it again"
    /usr/local/bin/shoal purge --data-root "$DATA" --exec-root "$RUN"
    say "removed containers, networks and state"
fi
compat=/usr/local/bin/shoal-docker-compat
[ ! -x $compat ] || $compat disable
rm -f /etc/systemd/system/shoal.service /usr/local/bin/{shoal,shoal-restic} $compat
share=/usr/local/share
rm -rf "$share/doc/shoal" "$share"/man/man1/{shoal,shoal-*}.1 "$share/bash-completion/completions/shoal" \
    "$share/zsh/site-functions/_shoal" "$share/fish/vendor_completions.d/shoal.fish"
[ ! -d /run/systemd/system ] || systemctl daemon-reload
if getent group shoal >/dev/null; then groupdel shoal; fi
rm -f /usr/local/bin/shoal-uninstall
say "done$([ $keep = no ] || echo "; $DATA was kept, and running containers were not stopped")"
