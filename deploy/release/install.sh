#!/bin/sh
# Installs Shoal from a release. deploy/release.sh publishes this script as the release's install.sh.
set -eu

# "deploy/release.sh --url" fills this in.
OWN_RELEASE=''
HOW_TO_PIN='append #sha256=DIGEST to the URL, with the output of "sha256sum SHA256SUMS" on a copy that you trust'

usage() {
    cat <<'TEXT'
Downloads Shoal, verifies its checksum and installs it. Run a newer release's script to upgrade.

  install.sh                    installs and starts the daemon; needs root and Linux
  install.sh --client           installs only the shoal command; the default on macOS
  install.sh --release SOURCE   uses the release at this URL or in this directory

A URL may end with #sha256=DIGEST, the SHA-256 of the release's SHA256SUMS. An http:// URL must.

Options for the daemon:

  --no-start    installs and enables the service, but does not start it
  --no-docker   does not provide the docker command and /var/run/docker.sock
  --no-packages does not install btrfs-progs, git and ssh
  --docker      provides them on an upgrade too
  --restart     restarts a running daemon even if nothing has changed
  --check       only checks that this machine can run the daemon
  --any-init    without systemd, starts the daemon in the background

The program goes to $PREFIX/bin. PREFIX is /usr/local for root, and ~/.local for other users.
TEXT
}

die() { echo "install: $*" >&2; exit 1; }
say() { echo "install: $*"; }
has() { command -v "$1" >/dev/null; }
sha256() { if has sha256sum; then sha256sum; else shasum -a 256; fi | cut -d ' ' -f 1; }
without_password() { sed 's|://[^/]*@|://|'; }

parse_arguments() {
    release='' client=no flags=''
    while [ $# -gt 0 ]; do
        case $1 in
        --release)
            [ -n "${2:-}" ] || die "--release needs a URL or a directory"
            release=$2
            shift
            ;;
        --client) client=yes ;;
        --no-start | --no-docker | --no-packages | --docker | --restart | --check | --any-init) flags="$flags $1" ;;
        -h | --help) usage; exit 0 ;;
        *) die "unknown argument $1; see --help" ;;
        esac
        shift
    done

    if [ -z "$release" ] && [ -f "$0" ] && grep -qs ' shoal-' "$(dirname "$0")/SHA256SUMS"; then
        release=$(cd "$(dirname "$0")" && pwd)
    fi
    release=${release:-$OWN_RELEASE}
    [ -n "$release" ] || die "pass the URL or directory of a release with --release"
    pinned=''
    case $release in
    *://*'#'*)
        pinned=$(printf '%s\n' "${release#*#}" | tr A-F a-f | sed -n 's/^sha256=\([0-9a-f]\{64\}\)$/\1/p')
        [ -n "$pinned" ] || die "invalid --release: expected #sha256= and 64 hexadecimal digits after the URL"
        release=${release%%#*}
        ;;
    http://*) die "plain HTTP does not authenticate a release: use https://, or $HOW_TO_PIN" ;;
    esac
    release=${release%/}
    shown=$(printf '%s\n' "$release" | without_password)
}

detect_platform() {
    case $(uname -s) in
    Linux) system=linux ;;
    Darwin) system=macos client=yes ;;
    *) die "this script supports Linux and macOS. On Windows, unpack the release's client archive" ;;
    esac
    case $(uname -m) in
    x86_64) platform=$system-x86_64 ;;
    aarch64 | arm64) platform=$system-aarch64 ;;
    *) die "there is no build for $(uname -m); x86_64 and aarch64 are supported" ;;
    esac
}

# fetch_with_wget NAME OPTIONS...: wget follows a redirect to HTTP, and BusyBox's may accept any certificate.
fetch_with_wget() {
    file=$1
    shift
    wget "$@" -S -O "$work/$file" "$release/$file" 2>"$work/errors" ||
        { grep -v '^  ' "$work/errors" | without_password >&2; return 1; }
    if [ -z "$pinned" ] && grep -qiE '^ *location: *(http|ftp):|validation not implemented' "$work/errors"; then
        die "wget has not authenticated $shown/$file. Nothing was changed. Install curl, or $HOW_TO_PIN"
    fi
}

# Copies a file of the release to $work.
fetch() {
    case $release in
    http://* | https://*)
        if has curl; then
            # Only TLS authenticates the checksums, so a redirect must not lead from HTTPS to HTTP.
            curl --fail --silent --show-error --location --proto-redir "=https,${release%%:*}" --retry 2 \
                --connect-timeout 30 --speed-time 30 --speed-limit 1 --output "$work/$1" "$release/$1"
        elif wget --version >/dev/null 2>&1; then
            fetch_with_wget "$1" -nv -T 30 -t 3
        elif has wget; then
            # This is BusyBox's wget. Debian's build of it crashes on -T.
            fetch_with_wget "$1" -q
        else
            die "downloading needs curl or wget"
        fi
        ;;
    *://*) die "invalid --release: expected a directory, or a URL that starts with https:// or http://" ;;
    *) cp -- "$release/$1" "$work/$1" ;;
    esac || die "failed to get $shown/$1. Nothing was changed"
}

# fetch_verified SUFFIX: gets this platform's file with that suffix, and sets $name.
fetch_verified() {
    fetch SHA256SUMS
    [ -z "$pinned" ] || [ "$(sha256 <"$work/SHA256SUMS")" = "$pinned" ] ||
        die "$shown/SHA256SUMS does not match the digest in --release. Nothing was changed"
    line=$(grep -E "^[0-9a-f]{64} [ *]shoal-[0-9][0-9A-Za-z.+-]*-$platform$1\$" "$work/SHA256SUMS" | grep -v -e -client-) ||
        die "$shown/SHA256SUMS lists no program for $platform. Nothing was changed"
    [ "$(echo "$line" | wc -l)" -eq 1 ] || die "$shown/SHA256SUMS lists several versions; keep each release in its own directory"
    name=${line##*[ *]}

    say "getting $shown/$name"
    fetch "$name"
    [ "$(sha256 <"$work/$name")" = "${line%% *}" ] ||
        die "$name is damaged: it does not match its checksum in SHA256SUMS. Nothing was changed. Try again, or use another copy of the release"
}

# Creates $stage beside the program's destination, because /tmp may be mounted noexec.
create_stage() {
    mkdir -p "$bin" && stage=$(mktemp -d "$bin/.shoal.XXXXXX") || die "failed to write to $bin; set PREFIX to another directory"
}

install_client() {
    [ -z "$flags" ] || die "these options are for the daemon, not the client:$flags"
    if grep -qsF "ExecStart=${bin#"${DESTDIR:-}"}/shoal " "${DESTDIR:-}/etc/systemd/system/shoal.service" ||
        [ -e "$bin/shoal-docker-compat" ]; then
        die "$bin/shoal is this machine's daemon; upgrade it without --client"
    fi
    fetch_verified ''

    create_stage
    cp "$work/$name" "$stage/shoal" || die "failed to write to $bin. Nothing was changed"
    chmod 755 "$stage/shoal"
    version=$("$stage/shoal" --version) || die "$name does not run on this machine. Nothing was changed"
    mv -f "$stage/shoal" "$bin/shoal"

    say "installed $version as $bin/shoal"
    [ "$(command -v shoal)" = "$bin/shoal" ] || say "add $bin to the start of your PATH"
    for old in "$bin"/shoal-linux-*; do
        [ ! -e "$old" ] || say "remove $old, or \"shoal node add\" installs it instead of this release"
    done
    [ "$release" = "$OWN_RELEASE" ] || flags=" --release $shown${pinned:+#sha256=$pinned}"
    say "next, run: shoal node add$flags root@SERVER"
}

install_daemon() {
    if [ -z "${DESTDIR:-}" ]; then
        [ "$(id -u)" = 0 ] || die "installing the daemon needs root: use sudo, or pass --client for only the shoal command"
        [ ! -e /usr/lib/systemd/system/shoal.service ] || die "a package provides Shoal on this machine; install the release's .deb or .rpm instead"
    fi
    for program in bash cmp gzip tar; do has $program || die "$program is missing; install it first"; done
    fetch_verified '\.tar\.gz'

    create_stage
    tar -xzf "$work/$name" -C "$stage" 2>"$work/errors" ||
        die "failed to unpack $name in $bin: $(head -n 2 "$work/errors"). Nothing was changed"
    # shellcheck disable=SC2086 # one argument per flag
    bash "$stage/${name%.tar.gz}/install.sh" $flags </dev/null
    case $flags in *--check*) say "this machine can run the daemon" ;; esac
}

main() {
    parse_arguments "$@"
    detect_platform
    if [ "$(id -u)" = 0 ]; then bin=${PREFIX:-/usr/local}/bin; else bin=${PREFIX:-$HOME/.local}/bin; fi
    bin=${DESTDIR:-}$bin

    umask 022
    stage=''
    work=$(mktemp -d)
    trap 'rm -rf "$work" ${stage:+"$stage"}' EXIT
    trap 'exit 1' HUP INT TERM
    if [ $client = yes ]; then install_client; else install_daemon; fi
}

# The shell runs nothing of a truncated download, because it reads this whole group first.
{ main "$@"; }
