#!/bin/sh
set -e
mkdir -p /var/run/postgresql
chown postgres:postgres "$PGDATA" /var/run/postgresql
chmod 700 "$PGDATA"
as="setpriv --reuid postgres --regid postgres --init-groups"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --auth trust --no-sync
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
exec $as postgres -c listen_addresses='*' -c jit=off -c max_wal_size=128MB
