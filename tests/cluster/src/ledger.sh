# Serves PostgreSQL on port 5432 and SQLite's shell on port 7000. Both store their data in /data.
set -e
export PGDATA=/data/postgres
mkdir -p /var/run/postgresql $PGDATA
chown postgres:postgres /var/run/postgresql $PGDATA
chmod 700 $PGDATA
as="setpriv --reuid postgres --regid postgres --init-groups"

if [ ! -s $PGDATA/PG_VERSION ]; then
    $as initdb --auth trust --data-checksums --no-sync --wal-segsize 1
    echo "host all all all trust" >>$PGDATA/pg_hba.conf
    sqlite3 /data/sqlite 'pragma journal_mode = wal'
    busybox sync -f /data
fi

busybox nc -ll -p 7000 -e sqlite3 -bail -cmd '.timeout 1000' -cmd 'pragma synchronous = full' /data/sqlite &
rm -f $PGDATA/postmaster.pid
$as postgres -c listen_addresses='*' -c jit=off -c shared_buffers=16MB -c recovery_init_sync_method=syncfs &
server=$!
trap 'sleep "${STOP_DELAY:-0}"; kill -INT $server; wait $server; exit' TERM
wait $server
