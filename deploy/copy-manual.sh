#!/usr/bin/env bash
# Copies the manual, with the examples and the other files that it links to, from a checkout or an
# unpacked archive. The files keep their paths, so the links keep working.
#
#   deploy/copy-manual.sh DIRECTORY
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 DIRECTORY" >&2; exit 1; }
mkdir -p "$1"
target=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."

paths=(
    README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE
    docs examples bench/README.md fuzz/README.md tests/README.md
    deploy/{cloud-init,firewall.md,monitoring,shoal-rootless.service}
    tests/cluster/{differential,differential/projects,dockerfiles}/README.md
    tests/cluster/testdata/example-bases/Dockerfile
)

# Untracked files are left out, because someone who tries an example keeps passwords beside it.
list() {
    { [ -e .git ] && git ls-files -- "${paths[@]}" 2>/dev/null; } || printf '%s\n' "${paths[@]}"
}

list | while read -r path; do [ ! -e "$path" ] || echo "$path"; done |
    tar -cf - --exclude .env --exclude node_modules -T - | tar -xof - -C "$target"
chmod -R u=rwX,go=rX "$target"
