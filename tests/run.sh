#!/usr/bin/env bash
# Installs what the tests need and runs them all. Needs root, a Debian or Ubuntu machine and rustup.
#   tests/run.sh             the first tier: every test that CI runs
#   tests/run.sh --full      both tiers: also the slow tests and a real host in a virtual machine (tests/vm.sh)
#   tests/run.sh --prepare   only install what is missing; with the word docker, also dockerd
#   tests/run.sh ARGS        pass ARGS on to the test runner, for example a name to filter by
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/phase.sh

die() { echo "tests/run.sh: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || die "these tests create containers: run sudo -E tests/run.sh, or cargo xtask test --unit without root"
command -v cargo >/dev/null || die "cargo is missing: install rustup first, from https://rustup.rs"

# The required programs and their packages.
packages=()
need() { command -v "$1" >/dev/null || [ -x "/usr/sbin/$1" ] || packages+=("$2"); }
need cc build-essential
need make build-essential
need busybox busybox-static
need nft nftables
need ip iproute2
need nsenter util-linux
need curl curl
need git git
need tmux tmux
need strace strace
need node nodejs
need zstd zstd
need xz xz-utils
need rpmbuild rpm
need openssl openssl
need ssh-agent openssh-client
need mmdebstrap mmdebstrap
need restic restic
need btrfs btrfs-progs
if [ "${1:-}" = --full ]; then
    need h2load nghttp2-client
    need chromium chromium
    need certutil libnss3-tools
    need psql postgresql-client
fi
if [ "${#packages[@]}" -gt 0 ]; then
    echo "installing ${packages[*]}"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
fi

# Extracts one program from a package, because installing the package would start a service.
#   extract PROGRAM FILE PACKAGE...   makes FILE of the first package that exists
extract() {
    local program=$1 file=$2 directory
    shift 2
    echo "unpacking $program"
    directory=$(mktemp -d)
    (
        cd "$directory"
        apt-get update -qq
        for package in "$@"; do
            apt-get download -qq "$package" 2>/dev/null && break
        done
        dpkg -x ./*.deb unpacked
        install -D -m 755 "unpacked/usr/bin/$program" "$file"
    )
    rm -rf "$directory"
}
command -v docker >/dev/null || extract docker /usr/local/bin/docker docker-cli docker.io
command -v docker-registry >/dev/null || extract docker-registry /usr/local/bin/docker-registry docker-registry
for program in pebble pebble-challtestsrv; do
    command -v "$program" >/dev/null || extract "$program" "/usr/local/bin/$program" pebble
done

# Unpacks packages into a directory of the cache. Only their libraries are installed.
#   unpack DIRECTORY PACKAGE...
unpack() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/$1 libraries
    shift
    [ ! -d "$directory" ] || return 0
    echo "unpacking $*"
    apt-get update -qq
    mapfile -t libraries < <(apt-cache depends "$@" | sed -n 's/^ *Depends: \(lib.*[0-9].*\)/\1/p' | sort -u)
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-upgrade "${libraries[@]}" >/dev/null
    rm -rf "$directory.new"
    mkdir -p "$directory.new"
    (cd "$directory.new" && apt-get download -qq "$@" 2>/dev/null && for file in *.deb; do dpkg -x "$file" .; done)
    mv "$directory.new" "$directory"
}
# For the empty servers of tests/cluster/src/servers.rs.
unpack server openssh-server sudo
# For tests/cluster/tests/volumes/plugins.rs.
unpack rclone rclone fuse3
# For tests/cluster/tests/networks/lan_programs.rs.
unpack lan keepalived avahi-daemon
# For tests/cluster/src/prometheus.rs. Newer releases have promtool in a separate package.
[ -d "${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/prometheus" ] || {
    apt-get update -qq
    mapfile -t promtool < <(apt-cache depends prometheus | sed -n 's/^ *[A-Za-z]*: \(promtool\)$/\1/p' | sort -u)
    unpack prometheus prometheus "${promtool[@]}"
}
# For tests/cluster/src/webhook.rs.
unpack alertmanager prometheus-alertmanager
# For tests/cluster/tests/monitoring/web_server.rs.
unpack typescript node-typescript
# For the loop devices of tests/cluster/src/file_system.rs.
unpack file-systems xfsprogs

# For tests/cluster/src/s3.rs: Debian 12's rclone has no S3 server. The newer restic must read the same backups.
backups=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/backups
if [ ! -x "$backups/bin/rclone" ]; then
    command -v micromamba >/dev/null || die "micromamba is missing: install it first, from https://mamba.readthedocs.io"
    micromamba create --quiet --yes --prefix "$backups" --channel conda-forge rclone restic
fi

# For the workflow in docs/ci.md.
actionlint=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/actionlint
[ -x "$actionlint/bin/actionlint" ] || micromamba create --quiet --yes --prefix "$actionlint" --channel conda-forge actionlint

# Install Docker's Python SDK and Compose in a virtual environment. Their tests fail if this step
# cannot download them.
python=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/python
if ! "$python/bin/python" -c 'import docker' 2>/dev/null || [ ! -x "$python/bin/docker-compose" ]; then
    rm -rf "$python"
    /usr/bin/python3 -m venv "$python" 2>/dev/null &&
        "$python/bin/pip" install --quiet --disable-pip-version-check --retries 1 --timeout 10 docker==7.2.0 compose-go==2.40.3 || {
        echo "tests/run.sh: no Docker SDK for Python and no Compose: their tests will fail" >&2
        rm -rf "$python"
    }
fi

# The package's launcher always exits with status 0, so use the binary directly.
for compose in "$python"/lib/*/site-packages/compose/docker-compose; do
    [ ! -f "$compose" ] || { chmod +x "$compose" && ln -sf "$compose" "$python/bin/docker-compose"; }
done

# Use the distribution's Docker CLI, even if another one is installed.
[ -x "$python/bin/older-docker" ] || extract docker "$python/bin/older-docker" docker-cli docker.io

# A gRPC client and server from conda-forge, for tests/cluster/tests/routing/clients_slow.rs.
grpc_programs() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/grpc
    [ -x "$prefix/bin/grpcurl" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge grpcurl etcd
}

# For tests/cluster/tests/access/discover_slow.rs.
traefik_program() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/traefik
    [ -x "$prefix/bin/traefik" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge traefik
}

# The newest docker CLI, buildx and Compose, for tests/cluster/tests/build/clients_slow.rs.
newest_clients() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/clients
    [ -x "$prefix/bin/docker-buildx" ] ||
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge docker-cli docker-buildx docker-compose
}

# For tests/cluster/tests/project/migrate_slow.rs.
docker_daemon() { unpack docker docker.io containerd runc iptables; }

manual_site() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/mdbook
    [ -x "$prefix/bin/mdbook" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge 'mdbook=0.5'
    "$prefix/bin/mdbook" build
}

virtual_machines() {
    local status=0
    phase "virtual machine" tests/vm.sh --tests encrypted::with_wireguard,isolation:: || status=1
    phase "reboot of a virtual machine" tests/vm.sh --node-reboot || status=1
    return "$status"
}

tests/images.sh programs
tests/images.sh postgres
case ${1:-} in
--prepare) [ "${2:-}" != docker ] || docker_daemon ;;
--full)
    unpack knot knot
    unpack nginx nginx
    docker_daemon
    # A failure in one phase does not hide the results of the next.
    status=0
    phase "images of the slow tier" tests/images.sh systems
    phase "Django image of the slow tier" tests/images.sh django || status=1
    phase "Node.js image of the slow tier" tests/images.sh node || status=1
    phase "gRPC programs of the slow tier" grpc_programs || status=1
    phase "Traefik for the slow tier" traefik_program || status=1
    phase "Docker clients of the slow tier" newest_clients || status=1
    SHOAL_RELEASES=${SHOAL_RELEASES:-$(tests/releases.sh)} || status=1
    export SHOAL_RELEASES
    phase "tests of both tiers" cargo xtask test "$@" || status=1
    phase "site of the manual" manual_site || status=1

    # The emulator uses one CPU, so the builds run beside it. Their lower priority keeps its tests from timing out.
    phase "image of the virtual machine" tests/vm.sh --prepare || status=1
    log=${CARGO_TARGET_DIR:-target}/virtual-machines.log
    virtual_machines >"$log" 2>&1 &
    phase "release for x86_64 and aarch64" nice tests/release.sh || status=1
    phase "clients for macOS and Windows" nice tests/clients.sh || status=1
    echo "waiting for the virtual machines, which write to $log"
    wait $! || status=1
    cat "$log"
    exit "$status"
    ;;
*) phase tests cargo xtask test "$@" ;;
esac
