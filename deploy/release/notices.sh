#!/usr/bin/env bash
# Prints the licence notices of everything that is linked into the programs for these Rust targets.
#
#   deploy/release/notices.sh TARGET...
set -euo pipefail
cd "$(dirname "$0")/../.."

heading() { printf '\n======== %s ========\n' "$1"; }

echo "Shoal's programs contain the following software."
heading "The Rust standard library"
echo "Copyright The Rust Project Contributors. Licence: MIT OR Apache-2.0"

if [[ $* = *linux* ]]; then
    heading "The GNU C Library and the GCC runtime library (Linux programs)"
    cat <<'TEXT'
Copyright Free Software Foundation, Inc. and others.
Licences: LGPL-2.1-or-later (glibc); GPL-3.0-or-later WITH GCC-exception-3.1 (GCC runtime)
To link Shoal with a modified glibc, install that glibc and run deploy/release.sh in Shoal's source.
The library is unmodified, and comes from these packages:
TEXT
    sed -n 's/^PRETTY_NAME=//p' /etc/os-release
    { dpkg-query --show 'libc6-dev*' || rpm --query glibc-static || true; } 2>/dev/null | grep '2\.' || true
    for file in /usr/share/doc/libc6/copyright /usr/share/common-licenses/LGPL-2.1 /usr/share/licenses/glibc/*; do
        [ ! -f "$file" ] || cat "$file"
    done

    heading "restic $(deploy/restic.sh --version) (the separate program shoal-restic)"
    echo 'Source, with the list of its Go modules: https://github.com/restic/restic'
    cat deploy/release/restic.LICENSE
fi

manifests=$(cargo metadata --locked --format-version 1 "${@/#/--filter-platform=}" | grep -o '"manifest_path":"[^"]*' | cut -d '"' -f 4)
# Crates of this workspace have their path in parentheses.
crates=$(cargo tree --locked --package shoal --edges normal,no-proc-macro --prefix none --format '{p}|{l}|{r}' "${@/#/--target=}" |
    sed -e 's/ (\*)$//' -e '/^[^|]*(/d' -e '/^$/d' | sort -u)

while IFS='|' read -r crate licence repository; do
    heading "$crate"
    printf 'Licence: %s\nSource: %s\n' "$licence" "$repository"
    manifest=$(grep -F -m 1 "/${crate/ v/-}/Cargo.toml" <<<"$manifests") || {
        echo "notices: failed to find the source of $crate" >&2
        exit 1
    }

    # Subdirectories hold the notices of bundled C libraries.
    directory=${manifest%/*}
    find "$directory" -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' \) ! -name '*.rs' |
        sort | while read -r file; do
        printf '\n-------- %s\n%s\n' "${file#"$directory"/}" "$(<"$file")"
    done
done <<<"$crates"
