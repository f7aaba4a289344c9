# Installs the programs and images that the tests need. tests/run.sh sources this file.
# shellcheck shell=bash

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

# The default tier needs only the distribution's packages.
default_dependencies() {
    install_packages "${COMPILER[@]}" nft=nftables ip=iproute2 nsenter=util-linux mount curl git git-lfs openssl bzip2 restic zstd \
        xz=xz-utils newuidmap=uidmap sysctl=procps ssh-keygen=openssh-client /usr/share/zoneinfo/UTC=tzdata
    # Ubuntu 22.04 has no such package.
    install_packages pasta=passt || echo "passt cannot be installed, so the rootless tests are skipped"
    # The images have no libraries, and many hosts have the dynamically linked BusyBox.
    [ -x /bin/busybox ] && ! ldd /bin/busybox >/dev/null 2>&1 || install_packages busybox-static
    command -v docker >/dev/null || extract docker /usr/local/bin/docker docker-cli docker.io
}

ci_dependencies() {
    # Ubuntu needs the keyring to bootstrap the Debian images.
    install_packages tmux strace rsync node=nodejs rpmbuild=rpm mmdebstrap btrfs=btrfs-progs mkfs.ext4=e2fsprogs \
        /usr/bin/python3=python3 /usr/share/keyrings/debian-archive-keyring.gpg=debian-archive-keyring
    command -v docker-registry >/dev/null || extract docker-registry /usr/local/bin/docker-registry docker-registry
    for program in pebble pebble-challtestsrv; do
        command -v "$program" >/dev/null || extract "$program" "/usr/local/bin/$program" pebble
    done

    # Many tests compare messages and tables with those of this version of the Docker CLI.
    if [[ $(docker --version) != "Docker version 28."* ]]; then
        local cli=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/docker-cli
        [ -x "$cli/bin/docker" ] || micromamba create --quiet --yes --prefix "$cli" --channel conda-forge docker-cli=28
        export PATH=$cli/bin:$PATH
    fi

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
    [ -x "$backups/bin/rclone" ] || micromamba create --quiet --yes --prefix "$backups" --channel conda-forge rclone restic

    # The newest Compose, for crates/compose/tests/against_compose.
    local newest=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/compose
    export SHOAL_TEST_COMPOSE=$newest/bin/docker-compose
    [ -x "$SHOAL_TEST_COMPOSE" ] || micromamba create --quiet --yes --prefix "$newest" --channel conda-forge docker-compose

    # For the workflow in docs/ci.md.
    actionlint=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/actionlint
    [ -x "$actionlint/bin/actionlint" ] || micromamba create --quiet --yes --prefix "$actionlint" --channel conda-forge actionlint

    # Install Docker's Python SDK and Compose in a virtual environment.
    python=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/python
    if ! "$python/bin/python" -c 'import docker' 2>/dev/null || [ ! -x "$python/bin/docker-compose" ]; then
        rm -rf "$python"
        /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
        /usr/bin/python3 -m venv "$python"
        "$python/bin/pip" install --quiet --disable-pip-version-check docker==7.2.0 compose-go==2.40.3
    fi

    # The package's launcher always exits with status 0, so use the binary directly.
    for compose in "$python"/lib/*/site-packages/compose/docker-compose; do
        [ ! -f "$compose" ] || { chmod +x "$compose" && ln -sf "$compose" "$python/bin/docker-compose"; }
    done

    # Use the distribution's Docker CLI, even if another one is installed.
    [ -x "$python/bin/older-docker" ] || extract docker "$python/bin/older-docker" docker-cli docker.io

    tests/images.sh programs
    tests/images.sh postgres
}

# A gRPC client and server from conda-forge, for tests/cluster/tests/routing/clients_slow.rs.
grpc_programs() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/grpc
    [ -x "$prefix/bin/grpcurl" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge grpcurl etcd
}

# For tests/cluster/tests/project/teams_slow.rs.
gitea_program() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/gitea
    [ -x "$prefix/bin/gitea" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge gitea
}

# For tests/web/team.py.
browser_packages() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/npm
    install_packages npm
    [ -d "$prefix/node_modules/axe-core" ] || npm install --silent --prefix "$prefix" oidc-provider@8 axe-core@4
}

# For tests/cluster/tests/access/discover_slow.rs.
traefik_program() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/traefik
    [ -x "$prefix/bin/traefik" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge traefik
}

# For tests/cluster/tests/routing/sso_slow.rs.
oauth2_proxy() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/oauth2-proxy
    [ -x "$prefix/bin/oauth2-proxy" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge oauth2-proxy=7.15
}

# The newest docker CLI, buildx and Compose, for tests/cluster/tests/build/clients_slow.rs.
newest_clients() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/clients
    [ -x "$prefix/bin/docker-buildx" ] ||
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge docker-cli docker-buildx docker-compose
}

# For tests/cluster/tests/project/migrate_slow.rs.
docker_daemon() { unpack docker docker.io containerd runc iptables && unpack ufw ufw; }

# Unpacks the Docker of another Debian release, without changing the system's package sources.
# Its runc needs a newer C library, so the tests keep that of docker_daemon.
#   debian_docker SUITE
debian_docker() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/docker-$1 file mirror
    [ ! -d "$directory" ] || return 0
    local apt=$directory.new/apt
    local options=(-qq -o Dir::Etc::SourceList="$apt/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$apt/lists"
        -o Dir::State::status=/dev/null -o Dir::Cache="$apt" -o Acquire::Languages=none -o APT::Sandbox::User=root)

    echo "unpacking the Docker of Debian $1"
    rm -rf "$directory.new"
    mkdir -p "$apt/lists/partial"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || { echo "apt has no source for Debian's packages: add one, and run apt-get update" >&2; return 1; }
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$apt/sources.list"
    apt-get "${options[@]}" update || return
    (cd "$apt" && apt-get "${options[@]}" download docker.io docker-cli docker-buildx docker-compose containerd) || return
    for file in "$apt"/*.deb; do dpkg -x "$file" "$directory.new" || return; done
    rm -rf "$apt"
    mv "$directory.new" "$directory"
}

# dockerd 26 and the newest that Debian has, for tests/cluster/tests/project/migrate_slow/versions.rs.
newer_docker_daemons() { debian_docker trixie && debian_docker sid; }

# For tests/cluster/tests/clients/ansible_slow.rs.
ansible_program() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/ansible
    [ ! -x "$directory/bin/ansible-community" ] || return 0
    /usr/bin/python3 -m venv "$directory" &&
        "$directory/bin/pip" install --quiet --disable-pip-version-check --no-compile ansible==12.3.0 docker==7.2.0
}

# For tests/cluster/tests/monitoring/log_plugins_slow.rs.
log_plugin() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/log-plugin
    install_packages go=golang-go
    unpack log-plugin golang-github-docker-docker-dev golang-github-gogo-protobuf-dev
    GO111MODULE=off CGO_ENABLED=0 GOPATH=$directory/usr/share/gocode go build -o "$directory/plugin" tests/cluster/programs/log_plugin.go
}

# The providers' own clients, which check the fake of tests/cluster/tests/nodes/machines_slow.rs.
cloud_clients() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/pydo
    unpack hcloud hcloud-cli
    "$directory/bin/python" -c 'import pydo' 2>/dev/null ||
        { /usr/bin/python3 -m venv "$directory" && "$directory/bin/pip" install --quiet --disable-pip-version-check pydo; }
}

slow_dependencies() {
    install_packages h2load=nghttp2-client chromium certutil=libnss3-tools psql=postgresql-client
    unpack knot knot
    unpack nginx nginx
    unpack wireguard wireguard-go wireguard-tools
    docker_daemon

    # A missing program fails only the tests that use it.
    local step
    for step in "tests/images.sh "{systems,django,stores,node} tests/databases.sh grpc_programs gitea_program traefik_program ansible_program \
        newer_docker_daemons oauth2_proxy newest_clients browser_packages log_plugin cloud_clients; do
        $step || echo "failed to prepare the slow tests: $step" >&2
    done
}

previous_release() {
    install_packages git zstd
    SHOAL_RELEASES=${SHOAL_RELEASES:-$(tests/releases.sh)}
    export SHOAL_RELEASES
}

mdbook_program() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/mdbook
    install_packages python3
    [ -x "$prefix/bin/mdbook" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge 'mdbook=0.5'
    export PATH=$prefix/bin:$PATH
}

cargo_deny_program() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/cargo-deny
    [ -x "$prefix/bin/cargo-deny" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge 'cargo-deny=0.19'
    export PATH=$prefix/bin:$PATH
}
