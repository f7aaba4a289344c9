#!/usr/bin/env bash
# Builds a release: programs, archives, .deb and .rpm packages, licence notices, an installer and checksums.
#
#   deploy/release.sh                     static Linux programs for x86_64 and aarch64, and each client
#                                         whose toolchain is installed
#   deploy/release.sh --only PLATFORM     only this platform; repeat the option for several
#   deploy/release.sh --url URL           the address where you will publish the files
#   deploy/release.sh --profile NAME      dist (the default), release, or quick for an unoptimised build
#   deploy/release.sh --programs          only the programs and their checksums, for "shoal node add --release"
#   deploy/release.sh --prebuilt DIR      takes the programs in DIR instead of building them; they must have
#                                         the names that --programs gives them
#
# The platforms are linux-x86_64, linux-aarch64, macos-x86_64, macos-aarch64 and windows-x86_64. The release
# replaces the one in target/publish, or in the directory $OUT. See CONTRIBUTING.md.
set -euo pipefail

PLATFORMS="linux-x86_64 linux-aarch64 macos-x86_64 macos-aarch64 windows-x86_64"

die() { echo "release: $*" >&2; exit 1; }
say() { echo "release: $*"; }
absolute() { case $1 in /*) echo "$1" ;; *) echo "$PWD/$1" ;; esac; }

only='' url='' profile=dist packages=yes prebuilt=''
while [ $# -gt 0 ]; do
    case $1 in --only | --url | --profile | --prebuilt) [ -n "${2:-}" ] || die "$1 needs a value" ;; esac
    case $1 in
    --only)
        [[ " $PLATFORMS " = *" $2 "* ]] || die "unknown platform $2; use one of: $PLATFORMS"
        only="$only $2"
        shift
        ;;
    --url)
        [[ $2 =~ ^https://[A-Za-z0-9._~:/%+-]+$ ]] || die "invalid --url: expected https://HOST/PATH, without credentials or a query"
        url=${2%/}
        shift
        ;;
    --profile)
        [[ $2 =~ ^(dist|release|quick)$ ]] || die "unknown profile $2; use dist, release or quick"
        profile=$2
        shift
        ;;
    --prebuilt)
        [ -d "$2" ] || die "--prebuilt: $2 is not a directory"
        prebuilt=$(absolute "$2")
        shift
        ;;
    --programs) packages=no ;;
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
        exit 0
        ;;
    *) die "unknown argument $1; see --help" ;;
    esac
    shift
done

out=${OUT:+$(absolute "${OUT%/}")}
cd "$(dirname "$0")/.."
. deploy/release/static.sh
TARGET=$(absolute "${CARGO_TARGET_DIR:-target}")
out=${out:-$TARGET/publish}
version=$(sed -n 's/^version = "\(.*\)".*/\1/p' Cargo.toml)
case $(uname -s) in Linux) host=linux ;; Darwin) host=macos ;; *) host=windows ;; esac
export SHOAL_RELEASE_URL=$url

rust_target() {
    case $1 in
    linux-*) echo "${1#*-}-unknown-linux-gnu" ;;
    macos-*) echo "${1#*-}-apple-darwin" ;;
    *) if [ $host = windows ]; then echo x86_64-pc-windows-msvc; else echo x86_64-pc-windows-gnu; fi ;;
    esac
}
extension() { [[ $1 != windows-* ]] || echo .exe; }
file_name() { echo "shoal-$version-$1$(extension "$1")"; }
is_prebuilt() { [ -n "$prebuilt" ] && [ -f "$prebuilt/$(file_name "$1")" ]; }

# Prints what this machine lacks to build a platform.
missing_toolchain() {
    case $1 in
    "$host"-*) ;;
    linux-*) echo "Linux, or a container (CONTRIBUTING.md)" ;;
    macos-*) echo "macOS" ;;
    *) command -v x86_64-w64-mingw32-gcc >/dev/null || echo "Windows, or MinGW (gcc-mingw-w64-x86-64)" ;;
    esac
}

# Sets $platforms and installs their tools, so that a missing tool is reported before the long builds.
prepare() {
    local platform missing
    platforms=''
    for platform in ${only:-$PLATFORMS}; do
        missing=$(missing_toolchain "$platform")
        if is_prebuilt "$platform"; then
            say "using $prebuilt/$(file_name "$platform")"
        elif [ -n "$missing" ]; then
            [ -z "$only" ] || die "building $platform needs $missing"
            say "skipping $platform, which needs $missing"
            continue
        elif [[ $platform = linux-* ]]; then
            prepare_static "${platform#*-}"
        else
            has_rust_target "$(rust_target "$platform")" || rustup target add "$(rust_target "$platform")"
        fi
        platforms="$platforms $platform"

        [[ $packages = yes && $platform = linux-* ]] || continue
        need readelf binutils
        need dpkg-deb dpkg
        need rpmbuild rpm
        [ "${platform#*-}" = "$(uname -m)" ] || need "qemu-${platform#*-}-static" qemu-user-static
    done
}

# Builds the program of a platform into $work.
build_program() {
    local platform=$1 target flags=${RUSTFLAGS:-}
    target=$(rust_target "$platform")
    if is_prebuilt "$platform"; then
        SHOAL=$prebuilt/$(file_name "$platform")
    elif [[ $platform = linux-* ]]; then
        build_static "${platform#*-}" "$profile"
    else
        # The Windows client then needs no Visual C++ runtime.
        [[ $platform != windows-* ]] || flags="$flags -Ctarget-feature=+crt-static"
        RUSTFLAGS=$flags AWS_LC_SYS_PREBUILT_NASM=1 cargo build --locked --package shoal --profile "$profile" --target "$target"
        SHOAL=$TARGET/$target/$profile/shoal$(extension "$platform")
    fi

    if [[ $platform = linux-* ]]; then
        [ "$(machine_of "$SHOAL")" = "${platform#*-}" ] || die "$SHOAL is not a program for $platform"
        [ -z "$(required_glibc "$SHOAL")" ] || die "$SHOAL is not statically linked"
    fi
    install -m 755 "$SHOAL" "$work/$(file_name "$platform")"
}

build_packages() {
    local platform targets=() archives=()
    for platform in $platforms; do targets+=("$(rust_target "$platform")"); done
    export NOTICES=$work/THIRD-PARTY-NOTICES OUT=$work
    deploy/release/notices.sh "${targets[@]}" >"$NOTICES"

    for platform in $platforms; do
        [[ $platform = linux-* ]] || continue
        say "packaging $platform"
        RESTIC=$work/restic-$platform deploy/package.sh --binary "$work/$(file_name "$platform")" >/dev/null
        archives+=("$work/shoal-$version-$platform.tar.gz")
        [ -f "${archives[-1]}" ] || die "the program for $platform does not have version $version"
    done
    for platform in $platforms; do
        [[ $platform = linux-* ]] || deploy/package-client.sh "$platform" "$work/$(file_name "$platform")" "${archives[@]}" >/dev/null
    done

    cp LICENSE CHANGELOG.md "$work/"
    sed "s|^OWN_RELEASE=''|OWN_RELEASE='$url'|" deploy/release/install.sh >"$work/install.sh"
    chmod 755 "$work/install.sh"
}

checksums() { if command -v sha256sum >/dev/null; then sha256sum "$@"; else shasum -a 256 "$@"; fi; }

[ $packages = no ] || [ $host = linux ] || die "packages are built on Linux: pass --programs, or use a container (CONTRIBUTING.md)"
# Only the files of an earlier release may be deleted.
earlier=$(! grep -qs '[ *]shoal-' "$out/SHA256SUMS" || { cut -c 67- "$out/SHA256SUMS" && echo SHA256SUMS; })
for file in "$out"/*; do
    [ ! -e "$file" ] || grep -qxF -e "${file##*/}" <<<"$earlier" || die "$file is not part of a release; set OUT to an empty directory"
done
prepare

mkdir -p "$out"
work=$(mktemp -d "$out/.partial.XXXXXX")
trap 'rm -rf "$work"' EXIT
for platform in $platforms; do
    [[ $platform != linux-* ]] || deploy/restic.sh "${platform#*-}" "$work/restic-$platform" || die "a release needs restic"
done
for platform in $platforms; do build_program "$platform"; done
[ $packages = no ] || build_packages
sums=$(cd "$work" && checksums -- *)
echo "$sums" >"$work/SHA256SUMS"

for file in $earlier; do rm -f "$out/${file##*/}"; done
mv "$work"/* "$out/"
say "created Shoal $version for$platforms in $out"
