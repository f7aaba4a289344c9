FROM stores
# Copying a template is much faster than initializing a database for each change.
RUN install -d -o postgres /template && cd /template \
    && printf '%s\n' '[mariadbd]' innodb_log_file_size=4M innodb_buffer_pool_size=16M skip_name_resolve socket=/dev/shm/socket >my.cnf \
    && mariadb-install-db --defaults-file=/template/my.cnf --user=postgres --datadir=/template/mariadb --skip-test-db --force >/dev/null \
    && setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/15/bin/initdb -N -U app --wal-segsize 1 postgres >/dev/null \
    && echo 'host all all all password' >>postgres/pg_hba.conf
COPY app.py start.sh /
