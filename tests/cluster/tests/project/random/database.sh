#!/bin/sh
# A cheap substitute for PostgreSQL. It has the two properties that endanger data: it starts empty
# in a new directory, and it writes from its own cache, so two servers overwrite each other's rows.
set -e
if [ $# = 0 ]; then
    mkdir -p "$PGDATA"
    touch "$PGDATA/rows"
    cp "$PGDATA/rows" /tmp/cache
    exec nc -ll -p 5432 -e "$0" session
fi

# A request is a row to add, or an empty line. The response has all rows.
read -r row
if [ -n "$row" ]; then
    printf '%s ' "$row" >>/tmp/cache
    cat /tmp/cache 1<>"$PGDATA/rows"
    sync "$PGDATA/rows"
fi
read -r rows </tmp/cache || true
echo "rows: $rows"
