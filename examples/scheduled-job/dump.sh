#!/bin/sh
# Dumps the database. If that succeeds, deletes the dumps that are more than two weeks old.
set -eu

PGPASSWORD=$(cat /run/secrets/db_password)
export PGPASSWORD
file=/dumps/$(date -u +%Y%m%dT%H%M%SZ).dump

# Only a complete dump gets its final name.
pg_dump --format custom --file /dumps/partial
mv /dumps/partial "$file"
echo "wrote $file"

find /dumps -name '*.dump' -mtime +13 -delete
