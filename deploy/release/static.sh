# Builds static Linux programs (docs/decisions/0079-static-releases.md). Scripts source this file
# from the root of the checkout, and define `die`.
# shellcheck shell=bash

# need PROGRAM PACKAGE...: installs the Debian packages if the program is missing.
need() {
    local program=$1
    shift
    ! command -v "$program" >/dev/null || return 0
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        die "$program is missing. On Debian and Ubuntu, run: sudo apt-get install $*"
    fi

    echo "Installing $*."
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

debian_architecture() { if [ "$1" = x86_64 ]; then echo amd64; else echo arm64; fi; }

c_compiler() { if [ "$1" = "$(uname -m)" ]; then echo cc; else echo "$1-linux-gnu-gcc"; fi; }

has_rust_target() { [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$1")" ]; }

# prepare_static MACHINE: installs and checks the compilers for that architecture.
prepare_static() {
    local machine=$1 target=$1-unknown-linux-gnu compiler minor
    compiler=$(c_compiler "$machine")
    command -v cargo >/dev/null || die "cargo is missing: install rustup first, from https://rustup.rs"
    need cc build-essential
    need make build-essential
    need "$compiler" "gcc-${machine/_/-}-linux-gnu" "libc6-dev-$(debian_architecture "$machine")-cross"
    has_rust_target "$target" || rustup target add "$target" || die "failed to install Rust's standard library for $target"

    [ -f "$("$compiler" -print-file-name=libc.a)" ] || die "the static C library for $machine is missing: install libc6-dev or glibc-static"
    # An older glibc needs shared libraries even for /etc/hosts and DNS.
    minor=$("$compiler" -dM -E -include features.h - </dev/null | awk '$2 == "__GLIBC_MINOR__" { print $3 }')
    [ "${minor:-0}" -ge 34 ] || die "a static build needs glibc 2.34 or later: build on Debian 12 or Ubuntu 22.04, or in a container (CONTRIBUTING.md)"
}

# static_cargo MACHINE COMMAND ARGUMENT...: runs a Cargo command, also with the flags in $CARGO_FLAGS.
static_cargo() (
    local machine=$1 target=$1-unknown-linux-gnu
    shift
    SHOAL_CC=$(c_compiler "$machine")
    export SHOAL_CC RUSTFLAGS="${RUSTFLAGS:-} -Ctarget-feature=+crt-static"
    unset CARGO_ENCODED_RUSTFLAGS
    # RUSTFLAGS replaces the flags in .cargo/config.toml, so repeat them.
    [ "$machine" != x86_64 ] || RUSTFLAGS="$RUSTFLAGS -Crelro-level=partial -Clink-arg=-Wl,-z,now"

    if [ "$machine" = aarch64 ]; then
        # jemalloc aborts if the kernel's pages are larger than its own. ARM kernels use up to 64 KiB.
        export JEMALLOC_SYS_WITH_LG_PAGE=16
        SHOAL_LLD=$("${RUSTC:-rustc}" --print target-libdir)/../bin/gcc-ld
        export SHOAL_LLD CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=$PWD/deploy/release/link-static-pie.sh
    elif [ "$SHOAL_CC" != cc ]; then
        export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=$SHOAL_CC
    fi

    # shellcheck disable=SC2086 # one argument per flag
    cargo "$@" --locked --target "$target" ${CARGO_FLAGS:-}
)

# build_static MACHINE PROFILE: builds the program and sets SHOAL to its path.
build_static() {
    static_cargo "$1" build --package shoal --profile "$2"
    # shellcheck disable=SC2034 # the caller reads it
    SHOAL=${CARGO_TARGET_DIR:-$PWD/target}/$1-unknown-linux-gnu/$2/shoal
}

# Prints the architecture of a Linux program, or nothing for another file.
machine_of() {
    case $(od -An -tx1 -N 20 "$1" | tr -d ' \n') in
    7f454c46*3e00) echo x86_64 ;;
    7f454c46*b700) echo aarch64 ;;
    esac
}

# Prints the version of the shared glibc that a program requires, or nothing for a static program.
required_glibc() {
    { readelf --version-info "$1" 2>/dev/null || true; } | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -V | tail -n 1
}
