#!/usr/bin/env bash
# Installs Shoal on this machine as a systemd service; run again, it upgrades.
#
#   install.sh                  installs the program beside this script; in a checkout, builds what is checked out
#   install.sh --binary FILE    installs that program
#   install.sh --no-start       installs, enables, and leaves starting to you
#   install.sh --no-docker      does not provide the docker command and /var/run/docker.sock
#   install.sh --docker         provides them on an upgrade too; a first installation does so where Docker is absent
#
# Needs root and Linux with systemd; in a checkout, also rustup. With DESTDIR=/some/where it only puts the files below
# that directory, as a packager wants it, and PREFIX=/usr puts them there instead of /usr/local. uninstall.sh takes
# everything away.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

die() { echo "install: $*" >&2; exit 1; }
say() { echo "install: $*"; }

binary= start=yes docker=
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
    -h | --help)
        sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0"
        exit 0
        ;;
    *) die "unknown argument $1; there are --binary FILE, --no-start, --docker, --no-docker and --help" ;;
    esac
    shift
done
DESTDIR=${DESTDIR:-} PREFIX=${PREFIX:-/usr/local}

# What it runs on.
[ "$(uname -s)" = Linux ] || die "only Linux has what containers are made of; this is $(uname -s)"
case $(uname -m) in
x86_64 | aarch64) ;;
*) die "there is no build for $(uname -m); x86_64 and aarch64 are supported" ;;
esac
if [ -z "$DESTDIR" ]; then
    [ "$(id -u)" = 0 ] || die "installing needs root: sudo deploy/install.sh"
    [ -d /run/systemd/system ] || die "systemd does not run here: start \"shoal daemon\" by whatever does instead"
    release=$(uname -r)
    major=${release%%.*} minor=${release#*.}
    minor=${minor%%[!0-9]*}
    [ $((major * 1000 + minor)) -ge 5012 ] || die "kernel $release is too old: containers need 5.12 or later; Debian 11 has one in its backports"
    # Many kernels have them built in, and then there is nothing to load.
    for module in overlay veth vxlan nf_tables; do modprobe -q "$module" 2>/dev/null || true; done
    grep -qw overlay /proc/filesystems || die "this kernel has no overlayfs, which image layers need"
    [ -e /sys/fs/cgroup ] || die "no cgroups are mounted at /sys/fs/cgroup"
fi

# The program.
if [ -z "$binary" ] && [ -x "$here/shoal" ]; then
    binary=$here/shoal
elif [ -z "$binary" ]; then
    cd "$here/.."
    [ -f Cargo.toml ] || die "there is no program beside this script; --binary FILE names one"
    . deploy/build.sh
    # Cargo compiles what has changed since the last build, and nothing if nothing has.
    build release
    binary=$(realpath "$SHOAL")
fi
[ -f "$binary" ] && [ -x "$binary" ] || die "$binary is not a program"
"$binary" --version >/dev/null || die "$binary does not run on this machine"

[ -n "$docker" ] || [ -e "$DESTDIR$PREFIX/bin/shoal" ] || docker=yes

changed=no
# place MODE FILE TARGET: copies what differs; a program that runs is replaced, not written into
place() {
    cmp -s "$2" "$DESTDIR$3" && return
    install -D -m "$1" "$2" "$DESTDIR$3"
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
place 755 "$binary" "$PREFIX/bin/shoal"
# The unit names the program where it is.
unit=$(mktemp)
sed "s|/usr/local/|$PREFIX/|g" "$here/shoal.service" >"$unit"
place 644 "$unit" "${UNITS:-/etc/systemd/system}/shoal.service"
rm -f "$unit"

# Only what the daemon runs from is a reason to restart it.
restart=$changed changed=no

# Pages for man(1), completions for the shells, and the manual. An older program may not have them.
pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT
share=$PREFIX/share
# In a checkout it is above this directory, in an archive beside this script.
manual=$here
[ -f "$here/LICENSE" ] || manual=$here/..
if "$binary" manual --man "$pages" 2>/dev/null; then
    place_pages "$share/man/man1" "$pages"/*.1
fi
for shell in bash zsh fish; do "$binary" completion "$shell" >"$pages/$shell"; done
{
    place 644 "$pages/bash" "$share/bash-completion/completions/shoal"
    place 644 "$pages/zsh" "$share/zsh/site-functions/_shoal"
    place 644 "$pages/fish" "$share/fish/vendor_completions.d/shoal.fish"
    for page in "$here/firewall.md" "$manual"/{LICENSE,README.md,docs/*.md}; do
        [ ! -f "$page" ] || place 644 "$page" "$share/doc/shoal/${page##*/}"
    done
} >/dev/null
[ "$changed" = no ] || say "installed man pages, completions for bash, zsh and fish, and the manual in $DESTDIR$share/doc/shoal"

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
    say "no CA certificates were found: install the package ca-certificates, or pulls from public registries fail"

# Who may command containers is root on this machine; the group is for those who may.
getent group shoal >/dev/null || { groupadd --system shoal && say "made the group shoal"; }

systemctl daemon-reload
systemctl enable --quiet shoal.service
if [ "$start" = no ]; then
    say "installed; systemctl start shoal starts it"
    exit 0
fi
if [ "$restart" = yes ] && systemctl is-active --quiet shoal.service; then
    say "restarting the daemon; containers go on"
    systemctl restart shoal.service
else
    systemctl start shoal.service
fi
# sudo may look for programs elsewhere.
shoal() { "$PREFIX/bin/shoal" "$@"; }
for _ in $(seq 150); do
    ! shoal info >/dev/null 2>&1 || break
    sleep 0.2
done
shoal info >/dev/null || die "the daemon does not answer: journalctl -u shoal says why"
say "$(shoal --version) runs. Next: shoal swarm init, or shoal swarm join; usermod -aG shoal NAME lets somebody use it"
