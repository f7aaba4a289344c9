#!/usr/bin/env bash
# Installs Shoal on this machine as a systemd service. Run it again to upgrade.
#
#   install.sh                  installs the binary next to this script; in a checkout, builds it first
#   install.sh --binary FILE    installs that binary
#   install.sh --no-start       installs and enables the service, but does not start it
#   install.sh --no-docker      does not provide the docker command and /var/run/docker.sock
#   install.sh --docker         provides them on an upgrade too; this is the default for a first installation without Docker
#   install.sh --no-packages    downloads no restic, btrfs-progs, git or ssh, which backups, protected volumes and following need
#   install.sh --restart        restarts a running daemon even if nothing has changed
#   install.sh --check          only checks that this machine can run the binary
#   install.sh --any-init       without systemd, starts the daemon in the background; it then does not start at boot
#
# Needs root and Linux with systemd; in a checkout, it also needs rustup. For packaging, DESTDIR=/some/where only copies
# the files to that directory, and PREFIX=/usr replaces the default /usr/local. uninstall.sh removes everything.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

die() { echo "install: $*" >&2; exit 1; }
say() { echo "install: $*"; }

binary= start=yes docker= changed=no check=no any_init=no packages=yes
while [ $# -gt 0 ]; do
    case $1 in
    --binary)
        [ $# -ge 2 ] || die "--binary needs a file"
        binary=$2
        shift
        ;;
    --no-start) start=no ;;
    --docker) docker=yes ;;
    --no-docker) docker=no ;;
    --no-packages) packages=no ;;
    --restart) changed=yes ;;
    --check) check=yes ;;
    --any-init) any_init=yes ;;
    -h | --help)
        sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0"
        exit 0
        ;;
    *) die "unknown argument $1; use --binary FILE, --no-start, --docker, --no-docker, --no-packages, --restart, --check, --any-init or --help" ;;
    esac
    shift
done
DESTDIR=${DESTDIR:-} PREFIX=${PREFIX:-/usr/local}
has_systemd() { [ -d /run/systemd/system ]; }

# Check the platform.
[ "$(uname -s)" = Linux ] || die "Shoal needs Linux, but this system is $(uname -s)"
case $(uname -m) in
x86_64 | aarch64) ;;
*) die "there is no build for $(uname -m); x86_64 and aarch64 are supported" ;;
esac
if [ -z "$DESTDIR" ]; then
    [ "$(id -u)" = 0 ] || die "installing needs root: sudo deploy/install.sh"
    has_systemd || [ "$any_init" = yes ] ||
        die "systemd is not running: start \"shoal daemon\" with your init system instead, or pass --any-init"
    getent group shoal >/dev/null || command -v groupadd >/dev/null || die "groupadd is missing: install the package passwd, shadow-utils or shadow"
    release=$(uname -r)
    major=${release%%.*} minor=${release#*.}
    minor=${minor%%[!0-9]*}
    [ $((major * 1000 + minor)) -ge 5012 ] || die "kernel $release is too old: containers need 5.12 or later; Debian 11 has one in its backports"
    # Ignore errors: many kernels have these modules built in.
    for module in overlay veth vxlan nf_tables; do modprobe -q "$module" 2>/dev/null || true; done
    grep -qw overlay /proc/filesystems || echo "warning: this kernel has no overlayfs, so each container gets a full copy of its image" >&2
    grep -qE '^[^ ]+ /sys/fs/cgroup(/[^ ]+)? cgroup2? ' /proc/mounts ||
        die "no cgroups are mounted at /sys/fs/cgroup; on Alpine, start the service cgroups"
fi

# Find or build the binary.
if [ -z "$binary" ] && [ -x "$here/shoal" ]; then
    binary=$here/shoal
elif [ -z "$binary" ]; then
    cd "$here/.."
    [ -f Cargo.toml ] || die "there is no program beside this script; pass one with --binary FILE"
    . deploy/build.sh
    # Cargo recompiles only what has changed since the last build.
    build release
    binary=$(realpath "$SHOAL")
fi
[ -f "$binary" ] && [ -x "$binary" ] || die "$binary is not a program"
# package.sh sets SHOAL_EMULATOR for a program of another architecture.
run_binary() { ${SHOAL_EMULATOR:+"$SHOAL_EMULATOR"} "$binary" "$@"; }
run_binary --version >/dev/null || die "$binary does not run on this machine. A program that Cargo built needs the C library of the" \
    "machine that built it. Use a static program: download a release, or build one with deploy/release.sh --programs," \
    "and pass it to shoal node add --release"
[ "$check" = no ] || exit 0

[ -n "$docker" ] || [ -e "$DESTDIR$PREFIX/bin/shoal" ] || docker=yes

pages=$(mktemp -d) partial=
trap 'rm -rf "$pages" ${partial:+"$partial"}' EXIT

# place MODE FILE TARGET: installs FILE if it differs from TARGET. It renames a complete copy, so
# a full disk or an interruption leaves the old file in place.
place() {
    cmp -s "$2" "$DESTDIR$3" && return
    partial=$DESTDIR$3.partial
    install -D -m "$1" "$2" "$partial" || die "failed to install $DESTDIR$3; the file was not changed"
    mv -f "$partial" "$DESTDIR$3"
    say "installed $DESTDIR$3"
    changed=yes
}
# place_pages DIRECTORY FILE...: like place for many files, without starting processes for each.
place_pages() {
    local directory=$DESTDIR$1
    shift
    [ "$(cat "$@" | cksum)" != "$(cd "$directory" 2>/dev/null && cat "${@##*/}" 2>/dev/null | cksum)" ] || return 0
    install -D -m 644 -t "$directory" "$@"
    changed=yes
}
# place_manual SOURCE DIRECTORY: replaces the whole directory, so that no page of an older release stays.
place_manual() {
    local directory=$DESTDIR$2 new=$pages/manual
    "$1/deploy/copy-manual.sh" "$new"
    [ ! -f "$1/THIRD-PARTY-NOTICES" ] || install -m 644 "$1/THIRD-PARTY-NOTICES" "$new"
    # Prometheus and Grafana may be configured with these paths.
    install -m 644 "$new"/deploy/monitoring/* "$new"
    ! diff -r "$new" "$directory" >/dev/null 2>&1 || return 0

    partial=$directory.partial
    rm -rf "$partial"
    (umask 022 && mkdir -p "${directory%/*}" && cp -R "$new" "$partial") || die "failed to install $directory; it was not changed"
    rm -rf "$directory"
    mv "$partial" "$directory"
    changed=yes
}
place 755 "$binary" "$PREFIX/bin/shoal"
# Adjust the unit's paths to the prefix.
unit=$(mktemp)
sed "s|/usr/local/|$PREFIX/|g" "$here/shoal.service" >"$unit"
place 644 "$unit" "${UNITS:-/etc/systemd/system}/shoal.service"
rm -f "$unit"

# Only a new binary or unit requires a restart.
restart=$changed changed=no

# Install man pages, shell completions and the manual. An older binary may not generate man pages.
share=$PREFIX/share
# The manual is next to this script in an archive, and one directory up in a checkout.
manual=$here
[ -f "$here/LICENSE" ] || manual=$here/..
if run_binary manual --man "$pages" 2>/dev/null; then
    place_pages "$share/man/man1" "$pages"/*.1
fi
for shell in bash zsh fish; do run_binary completion "$shell" >"$pages/$shell"; done
{
    place 644 "$pages/bash" "$share/bash-completion/completions/shoal"
    place 644 "$pages/zsh" "$share/zsh/site-functions/_shoal"
    place 644 "$pages/fish" "$share/fish/vendor_completions.d/shoal.fish"
    if [ -f "$manual/deploy/copy-manual.sh" ]; then
        place_manual "$manual" "$share/doc/shoal"
    else
        # "shoal node add" uploads only these files.
        for page in firewall.md LICENSE; do
            [ ! -f "$here/$page" ] || place 644 "$here/$page" "$share/doc/shoal/$page"
        done
    fi
} >/dev/null
[ "$changed" = no ] || say "installed man pages, completions for bash, zsh and fish, and the manual in $DESTDIR$share/doc/shoal"

# Distributions have old releases of restic, or none. A release has its own beside the binary.
restic=$PREFIX/bin/shoal-restic shipped=$(dirname "$binary")/shoal-restic
# In a directory such as /tmp, another user may have created that file.
if [[ -f $shipped && $(stat -c %u "$shipped") = "$(stat -c %u "$binary")" ]]; then
    place 755 "$shipped" "$restic"
    if [ -z "$DESTDIR" ] && ! "$restic" version >/dev/null 2>&1; then
        rm "$restic"
        echo "warning: $shipped does not run on this machine, so backups use this system's restic" >&2
    fi
elif [[ -z $DESTDIR && $packages = yes && -f $here/restic.sh && $("$restic" version 2>&1) != "restic $(bash "$here/restic.sh" --version) "* ]]; then
    if bash "$here/restic.sh" "$(uname -m)" "$pages/restic" 2>"$pages/restic.log"; then
        place 755 "$pages/restic" "$restic"
    elif [ $? = 2 ]; then
        say "$(tail -n 1 "$pages/restic.log"); until then, backups use this system's restic"
    else
        echo "warning: $(tail -n 1 "$pages/restic.log"), so backups use this system's restic" >&2
    fi
fi

# The script removes only an installation with the default prefix.
[ "$PREFIX" != /usr/local ] || place 755 "$here/uninstall.sh" "$PREFIX/bin/shoal-uninstall"

compat=$PREFIX/bin/shoal-docker-compat
place 755 "$here/docker-compat.sh" "$compat"
case $docker in
yes) DESTDIR=$DESTDIR "$DESTDIR$compat" enable ;;
no) DESTDIR=$DESTDIR "$DESTDIR$compat" disable ;;
*) [ -e "$DESTDIR$PREFIX/bin/docker" ] || command -v docker >/dev/null ||
    say "\"shoal-docker-compat enable\" provides the docker command and /var/run/docker.sock" ;;
esac
[ -z "$DESTDIR" ] || exit 0

[ -s /etc/ssl/certs/ca-certificates.crt ] || [ -s /etc/pki/tls/certs/ca-bundle.crt ] || [ -s /etc/ssl/ca-bundle.pem ] ||
    [ -s /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem ] ||
    echo "warning: no CA certificates were found: install the package ca-certificates, or pulls from public registries fail" >&2

install_package() {
    if command -v apt-get >/dev/null; then
        # needrestart would restart other services of this machine.
        local apt=(env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -y -qq --no-install-recommends
            -o DPkg::Lock::Timeout=60 -o Acquire::Retries=0 -o Acquire::http::Timeout=15)
        ! "${apt[@]}" --no-remove install "$1" || return 0
        # The timeout does not cover the lock of the lists, which cloud-init holds on a new server. Other
        # errors are ignored: one broken source makes the update fail, although it has read the others.
        for _ in $(seq 90); do
            [[ $(LC_ALL=C "${apt[@]}" update 2>&1) = *"Could not get lock"* ]] || break
            sleep 2
        done
        "${apt[@]}" --no-remove install "$1"
    elif command -v dnf >/dev/null; then
        dnf -y -q install "$1"
    elif command -v zypper >/dev/null; then
        zypper --non-interactive install --no-recommends "${1/btrfs-progs/btrfsprogs}"
    else
        apk add "$1"
    fi
}
# provide PROGRAM PACKAGE FEATURE: a failure is only a warning, because everything else works without it.
provide() {
    [ "$packages" = yes ] && ! PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin command -v "$1" >/dev/null || return 0
    if install_package "$2" </dev/null >"$pages/packages.log" 2>&1; then
        say "installed the package $2"
    else
        echo "warning: failed to install the package $2 ($(tail -n 1 "$pages/packages.log")): install it before you use $3" >&2
    fi
}
[ -x "$restic" ] || provide restic restic backups
provide mkfs.btrfs btrfs-progs "x-protect, or set its engine: directory"
provide git git "shoal project follow"
ssh_package=openssh-clients
if command -v apt-get >/dev/null || command -v apk >/dev/null; then ssh_package=openssh-client; fi
provide ssh "$ssh_package" "shoal project follow"
if [[ ! -x $restic && $(PATH=/usr/local/bin:$PATH restic version 2>/dev/null) =~ ^restic\ (0\.([0-9]|1[0-3]))\. ]]; then
    echo "warning: restic ${BASH_REMATCH[1]} is too old for backups: install 0.14 or later from https://restic.net in /usr/local/bin" >&2
fi

# Members of this group can use the API socket, which is equivalent to root access.
getent group shoal >/dev/null || { groupadd --system shoal && say "created the group shoal"; }

if has_systemd; then
    systemctl daemon-reload
    systemctl enable --quiet shoal.service
    log="journalctl -u shoal" starter="systemctl start shoal"
    daemon_pid() { systemctl is-active --quiet shoal.service && systemctl show --property MainPID --value shoal.service; }
    start_daemon() { systemctl start shoal.service; }
    restart_daemon() { systemctl restart shoal.service; }
else
    log=/var/log/shoal.log starter="shoal daemon --group shoal"
    daemon_pid() {
        local pid
        # The PID may have been reused by another program.
        pid=$(cat /run/shoal.pid 2>/dev/null) && grep -qsa 'shoal.daemon' "/proc/$pid/cmdline" && echo "$pid"
    }
    start_daemon() (
        ! daemon_pid >/dev/null || exit 0
        # Without job control, the daemon would inherit ignored signals.
        set -am
        [ ! -f /etc/default/shoal ] || . /etc/default/shoal
        cd /
        (umask 077 && : >>"$log")
        setsid "$PREFIX/bin/shoal" daemon --group shoal ${SHOAL_FLAGS:-} >>"$log" 2>&1 </dev/null &
    )
    restart_daemon() {
        kill "$running"
        # An exiting process loses its command line before it releases its locks.
        for _ in $(seq 1200); do
            grep -qs '^State:.[^Z]' "/proc/$running/status" || break
            sleep 0.1
        done
        start_daemon
    }
fi
if [ "$start" = no ]; then
    say "installed; start it with: $starter"
    exit 0
fi
running=$(daemon_pid || true)
# An interrupted upgrade may have replaced the binary without restarting the daemon.
if [ -n "$running" ] && [[ $restart = yes || $(readlink "/proc/$running/exe") = *" (deleted)" ]]; then
    say "restarting the daemon; containers keep running"
    restart_daemon
else
    start_daemon
fi
# sudo's PATH may not include the installed binary, and root's context may select another daemon.
shoal() { SHOAL_HOST=${SHOAL_HOST:-${DOCKER_HOST:-unix:///run/shoal/shoal.sock}} "$PREFIX/bin/shoal" "$@"; }
for _ in $(seq 150); do
    ! shoal info >/dev/null 2>&1 || break
    sleep 0.2
done
shoal info >/dev/null || die "the daemon is not responding; see $log"
say "$(shoal --version) is running. Next, run shoal swarm init or shoal swarm join. To give a user access: usermod -aG shoal NAME"
