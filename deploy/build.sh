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

build() {
    local profile=$1 packages=() flags=()
    shift
    command -v cargo >/dev/null || [ ! -f "$HOME/.cargo/env" ] || . "$HOME/.cargo/env"
    # Under sudo, rustup is often installed only in the calling user's home.
    if ! command -v cargo >/dev/null && [ -n "${SUDO_USER:-}" ]; then
        local home
        home=$(getent passwd "$SUDO_USER" | cut -d : -f 6)
        [ ! -x "$home/.cargo/bin/cargo" ] ||
            export PATH="$home/.cargo/bin:$PATH" CARGO_HOME="$home/.cargo" RUSTUP_HOME="$home/.rustup"
    fi
    command -v cargo >/dev/null || die "cargo is missing: install rustup first, from https://rustup.rs"
    command -v cc >/dev/null && command -v make >/dev/null || packages+=(build-essential)
    for program in "$@"; do command -v "${program%%=*}" >/dev/null || packages+=("${program##*=}"); done
    if [ "${#packages[@]}" -gt 0 ]; then
        echo "Installing ${packages[*]}."
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
    fi
    SHOAL=$(program_of "$profile")
    if [ "$profile" = quick ]; then
        flags=(--profile quick --no-default-features)
        [ -x "$SHOAL" ] || cat <<'TEXT'
The first build takes 3 to 5 minutes on two idle CPU cores, and about 6 on a slow machine. This build is for trying Shoal:
it runs half as fast as the release build that "deploy/install.sh" installs.
TEXT
    else
        flags=(--release)
        [ -x "$SHOAL" ] || echo "The first build takes about 10 minutes on two idle CPU cores, and less with more cores."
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
