#!/bin/sh
# Runs Gitea in the working directory, with HTTP on port 3000, SSH on port 2222 and the user team.
# $1 is the tests' cache, and $USERS names further users.
set -eu
install "$1/gitea/bin/gitea" gitea
cat >app.ini <<END
RUN_USER = nobody
WORK_PATH = $PWD
[server]
START_SSH_SERVER = true
SSH_PORT = 2222
BUILTIN_SSH_SERVER_USER = git
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Error
END
chown -R nobody .

set -- setpriv --reuid nobody --regid nogroup --clear-groups env HOME="$PWD" USER=nobody "$PWD/gitea" --config "$PWD/app.ini"
"$@" migrate >/dev/null
for user in team ${USERS:-}; do
    "$@" admin user create --username "$user" --password password1 --email "$user@example.com" --must-change-password=false
done
exec "$@" web
