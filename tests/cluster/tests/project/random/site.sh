#!/bin/sh
# "/?NUMBER" stores a file and then a row. Every response lists what the site has.
set -e
trap 'printf "Status: 500 Failed\r\n\r\n"' EXIT
cd /uploads
if [ -n "$QUERY_STRING" ]; then
    echo "$QUERY_STRING" >"$QUERY_STRING"
    sync "$QUERY_STRING" .
fi
rows=$(echo "$QUERY_STRING" | nc -w 2 db 5432)
[ -n "$rows" ]
files=$(cat /dev/null [0-9]* 2>/dev/null) || true

trap - EXIT
printf 'Content-Type: text/plain\r\n\r\n'
printf '%s\n' "release: $RELEASE" "greeting: $GREETING" "$rows"
echo "files: " $files
echo end
