# Builds Shoal. The other scripts in this directory source this file from the root of the checkout.
#
#   build quick      for trying Shoal: compiles faster, but runs slower than a release build
#   build release    for production use
#
# Further arguments name required programs, as PROGRAM or PROGRAM=PACKAGE. `build` installs them and a C compiler if they
# are missing, shows progress, and sets SHOAL to the path of the binary.
# shellcheck shell=bash

# Prints the path of the binary that `build PROFILE` creates.
program_of() { echo "${CARGO_TARGET_DIR:-$PWD/target}/$1/shoal"; }

# Adds cargo to the PATH, and fails if it is not installed.
find_cargo() {
    command -v cargo >/dev/null || [ ! -f "$HOME/.cargo/env" ] || . "$HOME/.cargo/env"
    # Under sudo, rustup is often installed only in the calling user's home.
    if ! command -v cargo >/dev/null && [ -n "${SUDO_USER:-}" ]; then
        local home
        home=$(getent passwd "$SUDO_USER" | cut -d : -f 6)
        [ ! -x "$home/.cargo/bin/cargo" ] ||
            export PATH="$home/.cargo/bin:$PATH" CARGO_HOME="$home/.cargo" RUSTUP_HOME="$home/.rustup"
    fi
    command -v cargo >/dev/null
}
NO_CARGO="cargo is missing: install rustup first, from https://rustup.rs"
COMPILER=(cc=build-essential make=build-essential /usr/include/stdio.h=build-essential /etc/ssl/certs/ca-certificates.crt=ca-certificates)

# Prints the packages that provide the missing ones of PROGRAM, PROGRAM=PACKAGE or /FILE=PACKAGE.
missing_packages() {
    local need
    for need in "$@"; do
        case $need in
        # Other distributions keep these files elsewhere.
        /*) [ -e "${need%%=*}" ] || ! command -v apt-get >/dev/null ;;
        *) PATH=$PATH:/usr/sbin:/sbin command -v "${need%%=*}" >/dev/null ;;
        esac || echo "${need##*=}"
    done | sort -u | xargs
}

# Installs the packages that missing_packages prints.
install_packages() {
    local packages
    packages=$(missing_packages "$@")
    [ -n "$packages" ] || return 0
    [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || die "install these packages first: $packages"

    echo "Installing $packages."
    apt-get update -qq
    # shellcheck disable=SC2086 # one argument per package
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages >/dev/null
}

# estimate FEWEST MOST: prints the duration of a build that takes this many minutes of CPU time.
estimate() {
    # The largest crates depend on each other, so further cores help little.
    local cores
    cores=$(nproc)
    local used=$((cores < 4 ? cores : 4))
    echo "The first build needs $1 to $2 minutes of CPU time: about $(($1 / used)) to $(($2 / used + 1)) minutes on this machine, if it is idle."
}

build() {
    local profile=$1 flags=()
    shift
    find_cargo || die "$NO_CARGO"
    install_packages "${COMPILER[@]}" "$@"

    SHOAL=$(program_of "$profile")
    if [ "$profile" = quick ]; then
        flags=(--profile quick --no-default-features)
        if [ ! -x "$SHOAL" ]; then
            estimate 7 18
            echo 'This build is for trying Shoal: it runs half as fast as the release build that "deploy/install.sh" installs.'
        fi
    else
        flags=(--release)
        [ -x "$SHOAL" ] || estimate 20 50
    fi
    run_cargo build --locked --package shoal "${flags[@]}"
}

# Runs cargo and reports progress every few seconds, because cargo prints nothing while it compiles the last, largest crates.
run_cargo() {
    local log total status=0 start=$SECONDS every=10 count crate
    printf '\033[2m$ cargo %s\033[0m\n' "$*"
    log=$(mktemp)
    total=$(cargo tree --locked --package shoal --edges normal,build --prefix none 2>/dev/null | sed 's/ (\*)$//' | sort -u | wc -l) || total=?
    [ ! -t 1 ] || every=1
    # Huge pages make the compiler faster.
    MALLOC_CONF=thp:always cargo "$@" >"$log" 2>&1 </dev/null &
    local cargo=$!
    trap 'kill "$cargo" 2>/dev/null' INT TERM
    while [ -e "/proc/$cargo" ]; do
        sleep 1
        [ $(((SECONDS - start) % every)) = 0 ] || continue
        count=$(grep -c '^ *Compiling' "$log") || continue
        crate=$(sed -n 's/^ *Compiling \([^ ]*\).*/\1/p' "$log" | tail -n 1)
        progress "$(printf '%d:%02d  %d of %d crates, now %s' $(((SECONDS - start) / 60)) $(((SECONDS - start) % 60)) "$count" "$total" "$crate")"
    done
    wait "$cargo" || status=$?
    trap - INT TERM
    [ ! -t 1 ] || printf '\r\033[K'
    if [ "$status" != 0 ]; then
        cat "$log" >&2
        rm -f "$log"
        die "the build failed"
    fi
    tail -n 1 "$log"
    rm -f "$log"
}

# Overwrites the current line on a terminal; otherwise prints a new line.
progress() { if [ -t 1 ]; then printf '\r\033[K%s' "$1"; else printf '%s\n' "$1"; fi; }
