# Builds the program for the scripts beside this one, which source it from the root of the checkout.
#
#   build quick      for trying things: compiled in minutes, slower than what is shipped
#   build release    for use
#
# Installs a C compiler and the PACKAGES named after the profile if they are missing, shows progress, and sets SHOAL.
# shellcheck shell=bash

# Where `build PROFILE` leaves the program.
program_of() { echo "${CARGO_TARGET_DIR:-$PWD/target}/$1/shoal"; }

build() {
    local profile=$1 packages=() flags=()
    shift
    command -v cargo >/dev/null || [ ! -f "$HOME/.cargo/env" ] || . "$HOME/.cargo/env"
    # Under sudo, rustup is often the user's.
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
The first build takes 3 to 5 minutes on two idle processors, and less on more. It is one for trying things, and half as fast
as the real one, which "deploy/install.sh" builds and installs.
TEXT
    else
        flags=(--release)
        [ -x "$SHOAL" ] || echo "The first build takes about 10 minutes on two idle processors, and less on more."
    fi
    run_cargo build --locked --package shoal "${flags[@]}"
}

# Runs cargo and says every few seconds how far it is; cargo itself says nothing while it compiles the last and largest crates.
run_cargo() {
    local log total status=0 start=$SECONDS every=10 count crate
    printf '\033[2m$ cargo %s\033[0m\n' "$*"
    log=$(mktemp)
    total=$(cargo tree --locked --package shoal --edges normal,build --prefix none 2>/dev/null | sed 's/ (\*)$//' | sort -u | wc -l) || total=?
    [ ! -t 1 ] || every=1
    # Huge pages save the compiler some of its time.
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

# One line that is written again and again on a terminal, and a line each time elsewhere.
progress() { if [ -t 1 ]; then printf '\r\033[K%s' "$1"; else printf '%s\n' "$1"; fi; }
