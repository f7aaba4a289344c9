# The functions of the fixtures, and of the scripts before and after a step.

# Repeats a command until it succeeds. The script's time limit ends the wait.
await() { until "$@" >/dev/null 2>&1; do sleep 0.02; done; }

# prints TEXT COMMAND...
prints() { text=$1; shift; "$@" | grep -q -- "$text"; }

on_manager() { shoal --host "unix://$NODES/0/sock" "$@"; }
on_worker() { shoal --host "unix://$NODES/1/sock" "$@"; }
on_spare() { shoal --host "unix://$NODES/2/sock" "$@"; }

# idle NAME [FLAG...]: starts a container that stops at once.
idle() { name=$1; shift; shoal run --detach --name "$name" --stop-signal KILL "$@" "$IMAGE" sleep 1000000; }

# service NAME [FLAG...]: creates a service, and waits for its task.
service() {
    name=$1; shift
    shoal service create --detach --name "$name" --stop-signal KILL --update-monitor 100ms --rollback-monitor 100ms \
        "$@" "$IMAGE" sleep 1000000
    await prints Running shoal service ps "$name"
}

# Prints the keys that all services of the projects have.
service_keys() {
    echo "restart: always, stop_signal: SIGKILL, deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}${1-}}"
}

join_spare() {
    on_spare swarm join --advertise-addr "$SPARE" --token "$(on_manager swarm join-token --quiet worker)" "$MANAGER:2377"
    await prints ready on_manager node inspect --format '{{.Status.State}}' node3
}

remove_spare() {
    on_spare swarm leave --force || true
    on_manager node rm --force node3 || true
}

stop_daemon() {
    [ -e "$NODE/boot1/daemon.status" ] || kill "$(cat "$NODE/boot1/daemon.pid")"
    await test -e "$NODE/boot1/daemon.status"
}

start_daemon() {
    echo >"$NODE/boot1/again"
    await shoal version
}

# oci_create NAME: the container keeps its output open, so that must not be the script's.
oci_create() { shoal oci create --bundle "$HOME/bundle" "$1" >/dev/null 2>&1; }
oci_start() { oci_create "$1"; shoal oci start "$1"; }

commit() {
    date +%N >"$HOME/source/files/1"
    git -C "$HOME/source" add .
    git -C "$HOME/source" -c user.name=Bench -c user.email=bench@example.com commit --quiet --message Release
}

follow() {
    shoal project follow -p followed "ssh://root@$SPARE$HOME/source#main" --ssh-key "$HOME/key" --allow image=shoal-bench --yes
}

# submit FIELDS: posts a form of the web page.
submit() {
    . "$HOME/session"
    busybox wget -qO- --header "Cookie: $COOKIE" --header "Origin: ${SITE%/*}" --post-data "key=$KEY&$1" "$SITE/action"
}

# Writes new.tar, which has the files and one more that is different each time.
new_archive() { echo "$N" >stamp; cp files.tar new.tar; tar -rf new.tar stamp; }

logged_request() { curl -s http://shop.test/ && prints shop.test shoal router logs; }

# Gives the volume "split" a copy on each node, and a service that uses both.
split_volume() {
    shoal volume import --node node1 --input files.tar "split$N"
    new_archive
    shoal volume import --node node2 --input new.tar "split$N"
    service s --replicas 2 --mount "source=split$N,target=/data"
}
