# Sourced by run.sh. The peers come from Debian's newest release, whatever the host runs.

. "$(dirname "${BASH_SOURCE[0]}")/../tests/bootstrap.sh"

# unpack_peers DIRECTORY PACKAGE...: unpacks the packages and their libraries. Nothing is installed or started.
unpack_peers() {
    local directory=$1 IFS=, name
    shift
    DEBIAN_SUITE=${DEBIAN_SUITE:-stable} bootstrap "$*" "$directory" --variant=extract

    # Create the links that installing the package would have created.
    mkdir -p "$directory/bin"
    for name in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do
        ln -sf "$directory/usr/sbin/xtables-nft-multi" "$directory/bin/$name"
    done
    # The Docker CLI also looks for buildx in /usr/lib.
    mkdir -p "$directory/usr/lib/docker"
    ln -s "$directory/usr/libexec/docker/cli-plugins" "$directory/usr/lib/docker/"
}

# with_peers DIRECTORY COMMAND...: replaces the shell with a command whose /usr/lib also has the peers' libraries.
# Where both have a library, the system with the newer C library provides it, because that one runs the programs of both.
with_peers() {
    local directory=$1 layers=/usr/lib:$1/usr/lib own theirs
    shift
    own=$(getconf GNU_LIBC_VERSION)
    theirs=$(grep -aohm 1 'release version [0-9]*\.[0-9]*' "$directory"/usr/lib/*/libc.so.6)
    ! dpkg --compare-versions "${theirs##* }" gt "${own##* }" || layers=$directory/usr/lib:/usr/lib

    # shellcheck disable=SC2016 # expanded by the inner shell
    exec unshare --mount --propagation private sh -ec 'mount -t overlay -o "lowerdir=$0" peers /usr/lib; exec "$@"' "$layers" "$@"
}
