#!/bin/sh
# Starts a database. Like the official images, it initializes only an empty directory.
set -e
program=$1
shift

case $program in
postgres) directory=${PGDATA:-/var/lib/rows} ;;
mariadbd) directory=${TABLES:-/var/lib/tables} ;;
redis-server) directory=. ;;
esac
mkdir -p "$directory"
if [ "$(id -u)" = 0 ]; then
    chown -R postgres "$directory"
    exec setpriv --reuid postgres --regid postgres --clear-groups sh "$0" "$program" "$@"
fi

case $program in
postgres)
    PATH=/usr/lib/postgresql/15/bin:$PATH
    if [ ! -e "$directory/PG_VERSION" ]; then
        cp -a /template/postgres/. "$directory"
        printf '%s\n' "alter user app password '${PASSWORD:?}'" "alter database postgres rename to app" |
            postgres --single -F -D "$directory" template1
    fi
    exec postgres -F -D "$directory" -h '*' -k '' -c shared_buffers=8MB "$@"
    ;;
mariadbd)
    if [ ! -e "$directory/mysql" ]; then
        cp -a /template/mariadb/. "$directory"
        printf '%s\n' 'create database app;' "grant all on app.* to app identified by '${PASSWORD:?}';" >/tmp/init.sql
        set -- "$@" --init-file=/tmp/init.sql
    fi
    exec mariadbd --defaults-file=/template/my.cnf --datadir="$directory" "$@"
    ;;
redis-server) exec redis-server --protected-mode no --requirepass "${PASSWORD:-}" "$@" ;;
esac
