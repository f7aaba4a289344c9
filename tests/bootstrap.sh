# Sourced by the scripts that build test images.

# bootstrap PACKAGES TARGET [OPTION...]: installs Debian 12 with these packages into a directory, or into a file that ends in .tar.
# DEBIAN_SUITE selects another release.
bootstrap() {
    local packages=$1 target=$2 log
    shift 2
    log=$(mktemp)
    # The mounts of the installation stay in their own namespace, even if it is interrupted.
    unshare --mount --propagation private \
        mmdebstrap --mode=root --variant=essential --include="$packages" \
        --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        "$@" "${DEBIAN_SUITE:-bookworm}" "$target" >"$log" 2>&1 || {
        tail -n 30 "$log" >&2
        echo "failed to install $packages into $target; the log is $log" >&2
        return 1
    }
    rm "$log"
}
