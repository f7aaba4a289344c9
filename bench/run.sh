#!/usr/bin/env bash
# Compares Shoal with crun, runc, dockerd and etcd, and prints a table. Needs root, Debian or Ubuntu, and rustup.
#   bench/run.sh [--quick] [--only start|swarm|containers|paired|images|network|usage] [--json FILE] [--shoal PATH] [--baseline PATH]
#   bench/run.sh --cluster [--quick] [--case CASE,…] [--json FILE] [--shoal PATH]
# --cluster     runs the multi-node cases: failover, writes, services, traffic and the router. Takes about 60 minutes.
# --shoal PATH  measures that binary, and builds only the benchmark.
# --baseline PATH  compares with that shoal binary instead of the other engines. The paired cases compare with both.
# Other arguments are passed to shoal-bench. A single-node run takes about thirteen minutes (six with --quick) plus the build.
# Nothing is installed: the peers are unpacked into a temporary directory, which is removed afterwards. They come from
# Debian's stable release, or from the one in $DEBIAN_SUITE.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/peers.sh"

die() { echo "bench/run.sh: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || die "the benchmark creates containers, so it needs root: sudo -E bench/run.sh"
for program in cargo cc make mmdebstrap dpkg unshare nsenter setpriv ip; do
    command -v "$program" >/dev/null || die "$program is missing: apt-get install build-essential mmdebstrap util-linux iproute2, and https://rustup.rs"
done

shoal=
cluster=
case=
quick=
arguments=()
while [ $# -gt 0 ]; do
    case $1 in
    --shoal) shoal=$(realpath "${2:?--shoal takes a path}"); shift 2 ;;
    --shoal=*) shoal=$(realpath "${1#*=}"); shift ;;
    --baseline) arguments+=("$1" "$(realpath "${2:?--baseline takes a path}")"); shift 2 ;;
    --cluster) cluster=1; arguments+=("$1"); shift ;;
    --case) case=${2:?--case takes names}; arguments+=("$1" "$2"); shift 2 ;;
    --case=*) case=${1#*=}; arguments+=("$1"); shift ;;
    --quick) quick=1; arguments+=("$1"); shift ;;
    *) arguments+=("$1"); shift ;;
    esac
done

# Keep this short: the path of a Unix socket is limited to 107 bytes.
work=$(mktemp -d /tmp/shoal-bench-XXXXXX)
bench=
clean() {
    trap - EXIT INT TERM
    if [ -n "$bench" ]; then
        # This also stops everything that it started.
        kill "$bench" 2>/dev/null || true
        wait "$bench" 2>/dev/null || true
    fi
    for try in 1 2 3 4 5 6 7 8 9 10; do
        find /sys/fs/cgroup -depth -type d -path "*/${work##*/}*" -exec rmdir {} + 2>/dev/null || true
        rm -rf --one-file-system "$work" 2>/dev/null && return
        sleep 0.2
    done
    echo "bench/run.sh: failed to remove $work" >&2
}
trap clean EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

wants() { [ -n "$cluster" ] && case ",${case:-$1}," in *",$1,"*) true ;; *) false ;; esac; }

echo "bench/run.sh: downloading the peers" >&2
peers=(docker.io docker-cli docker-buildx docker-registry crun runc iptables busybox-static)
[ -z "$cluster" ] || peers+=(etcd-server)
! { wants router || wants latency; } || peers+=(nginx haproxy nghttp2-client)
! { wants forward || wants deploy || wants round-trips || wants push || wants polling || wants sweep; } || peers+=(openssh-server openssh-client)
! wants bodies || peers+=(nginx nghttp2-client)
unpack_peers "$work/tools" "${peers[@]}"

# Debian has no Traefik, and an old Caddy.
if wants router; then
    command -v micromamba >/dev/null || die "the router case takes Caddy and Traefik from conda-forge: install micromamba, or choose other cases with --case"
    micromamba create --quiet --yes --prefix "$work/conda" --channel conda-forge caddy traefik >&2
    ln -s "$work/conda/bin/caddy" "$work/conda/bin/traefik" "$work/tools/bin"
fi

if wants nomad; then
    command -v micromamba >/dev/null || die "the nomad case takes Nomad from conda-forge: install micromamba, or choose other cases with --case"
    micromamba create --quiet --yes --prefix "$work/nomad" --channel conda-forge nomad >&2
    ln -s "$work/nomad/bin/nomad" "$work/tools/bin"
fi

! wants distance || command -v btrfs >/dev/null || die "the distance case needs btrfs: run tests/run.sh --prepare"
if wants storage || wants pauses; then
    for program in restic btrfs; do
        command -v $program >/dev/null || die "the storage and pauses cases need $program: run tests/run.sh --prepare, or choose other cases with --case"
    done
fi
if wants changes; then
    for program in restic git; do
        command -v $program >/dev/null || die "the changes case needs $program: apt-get install $program"
    done
fi
if [ -n "$case" ] && wants projects; then
    for program in restic curl; do
        command -v $program >/dev/null || die "the projects case needs $program: apt-get install $program"
    done
fi
if wants sweep; then
    for program in restic btrfs curl git; do
        command -v $program >/dev/null || die "the sweep needs $program: run tests/run.sh --prepare, or choose other cases with --case"
    done
fi
if wants storage || wants rehearsal; then
    "$here/../tests/images.sh" postgres >&2
    export POSTGRES_IMAGE=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/images/postgres.tar
fi

compose=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/python/bin/docker-compose
[ ! -x "$compose" ] || ln -s "$compose" "$work/tools/bin/docker-compose"

echo "bench/run.sh: building" >&2
cd "$here/.."
# Select the same packages every time, so that Cargo selects the same features and compiles nothing twice.
build=(--workspace) is_built_here=yes
[ -z "$shoal" ] || build=(--package shoal-bench --package cluster-tests) is_built_here=
cargo build --quiet --locked --release "${build[@]}" --bins
target=$(cargo metadata --no-deps --format-version 1 --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
[ -n "$shoal" ] || shoal=$target/release/shoal
cc -O2 -static -o "$work/stamp" "$here/stamp.c"
cc -O2 -o "$work/cstart" "$here/cstart.c"

# Appends a program's output to the report as a code block.
append() {
    local title=$1 file=$work/appendix-$2
    shift 2
    echo "bench/run.sh: $title" >&2
    {
        printf '%s\n\n```\n' "$title"
        "$@" 2>"$file.log" | grep -v -e '^$' -e '^running ' -e '^test ' || { cat "$file.log" >&2; die "$title: failed"; }
        printf '```\n'
    } >"$file"
    arguments+=(--append "$file")
}
seconds=3
[ -z "$quick" ] || seconds=1
# These two measure crates of this checkout, so they say nothing about another binary.
if [ -n "$is_built_here" ] && wants writes; then
    cargo build --quiet --locked --release "${build[@]}" --example proposals
    append 'The replicated log alone: all members in one process on one disk, 256 bytes per proposal' proposals \
        "$target/release/examples/proposals" "$work" "$seconds"
fi
if [ -n "$is_built_here" ] && wants traffic; then
    overlay=(cargo test --quiet --locked --release "${build[@]}" --test overlay)
    "${overlay[@]}" --no-run
    append "The overlay compared with plain VXLAN between two namespaces, one stream" overlay \
        "${overlay[@]}" -- --ignored --nocapture --test-threads 1
fi
if wants migrate; then
    tests/run.sh --prepare docker >&2
    migrate=(cargo test --quiet --locked --release "${build[@]}" --test cluster)
    "${migrate[@]}" --no-run
    pause() { SHOAL_TEST_BINARY=$shoal "${migrate[@]}" -- --nocapture a_database_of_one_gibibyte_migrates 2>&1 | tee /dev/stderr | grep MiB:; }
    append 'shoal migrate: PostgreSQL under write load, from dockerd on another server' migrate pause
fi

with_peers "$work/tools" "$target/release/shoal-bench" --tools "$work/tools" --work "$work" --stamp "$work/stamp" --shoal "$shoal" \
    --cstart "$work/cstart" "${arguments[@]}" &
bench=$!
wait "$bench"
