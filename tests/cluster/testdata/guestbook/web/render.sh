# render.sh PAGES CACHE SITE: makes HTML of each page that the cache has none of.
set -eu
signature=$(cat /run/secrets/signature 2>/dev/null || echo unsigned)
mkdir "$3"
for page in "$1"/*; do
    kept=$2/$(busybox sha256sum <"$page" | busybox cut -c1-16)
    [ -e "$kept" ] || busybox sed 's|^# \(.*\)|<h1>\1</h1>|' "$page" >"$kept"
    { cat "$kept"; echo "<footer>$signature</footer>"; } >"$3/$(busybox basename "$page" .txt).html"
done
