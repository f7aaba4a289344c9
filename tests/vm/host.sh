#!/usr/bin/env bash
# The checks that tests/vm.sh runs as root in its VM. The directory contains debug/shoal, the tests
# (debug/deps) and deploy/. The script reboots the VM once, and then runs again.
set -u
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root RESTIC_DIR=/srv/restic
cd "$(dirname "$0")"

DATA=/var/lib/shoal
URL=http://127.0.0.1:8080/
failed=0
passed=0
began=$(cut -d. -f1 /proc/uptime)

say() { printf '%4d  %s\n' "$(($(cut -d. -f1 /proc/uptime) - began))" "$*"; }
pass() { say "ok    $*"; passed=$((passed + 1)); }
fail() { say "FAIL  $*"; failed=$((failed + 1)); }
# is WHAT GOT WANTED
is() { if [ "$2" = "$3" ]; then pass "$1"; else fail "$1: $2, not $3"; fi; }
# has WHAT TEXT PART
has() { case $2 in *"$3"*) pass "$1" ;; *) fail "$1: no \"$3\" in: $2" ;; esac; }
# ok WHAT COMMAND...: it succeeds
ok() { local what=$1 said; shift; if said=$("$@" 2>&1); then pass "$what"; else fail "$what: $* said: $said"; fi; }
# refused WHAT WORDS COMMAND...: it fails, and says so
refused() {
    local what=$1 words=$2 said
    shift 2
    if said=$("$@" 2>&1 </dev/null); then fail "$what: $* succeeded: $said"; else has "$what" "$said" "$words"; fi
}
# until_ok WHAT COMMAND...: it succeeds within two minutes
until_ok() {
    local what=$1 said end=$((SECONDS + 120))
    shift
    while ! said=$("$@" 2>&1); do
        if [ $SECONDS -ge $end ]; then
            fail "$what: $* says: $said"
            # The reason is often in the log of a unit, which would be lost with the machine's disk.
            journalctl --no-pager --lines 30
            return
        fi
        sleep 1
    done
    pass "$what"
}

daemon() { systemctl show --property MainPID --value shoal.service; }
supervisor() { pgrep -o -f -- ' supervisor .*--exec-root /run/shoal( |$)'; }
group() { echo "/sys/fs/cgroup/shoal-$(cat $DATA/instance)"; }
# Lists the containers' cgroups, except those of prepared sandboxes and of restic.
containers() { find "$(group)" -mindepth 1 -maxdepth 1 -type d ! -name shoal-background -printf '%f\n' | grep -vxF "$(ls /run/shoal/warm 2>/dev/null)"; }
# Pids of the running tasks of a service.
pids() {
    local id
    for id in $(shoal service ps -q --no-trunc --filter desired-state=running "$1"); do
        shoal inspect --type task "$id" --format '{{.Status.State}} {{.Status.ContainerStatus.PID}}'
    done | sed -n 's/^running //p' | sort
}
# run SERVICE COUNT
run() { [ "$(pids "$1" | wc -l)" = "$2" ]; }
# Prints a file of a process's cgroup.
limit() { cat "/sys/fs/cgroup$(sed -n 's/^0:://p' "/proc/$1/cgroup")/$2"; }
# told SERVICE WORDS: succeeds if a task's error contains WORDS.
told() { shoal service ps --no-trunc --format '{{.Error}}' "$1" | grep -q "$2"; }
create() { shoal service create --detach --quiet --no-resolve-image "$@" >/dev/null || fail "service create $*"; }
answers() { curl -fsS --max-time 5 -o /dev/null "$1"; }
healthy() { shoal doctor; }
instances() { ls -d /sys/fs/cgroup/shoal-* 2>/dev/null; }

bad_input() {
    refused "install: an unknown argument" "use --binary" deploy/install.sh --no-such
    refused "install: no file named" "needs a file" deploy/install.sh --binary
    refused "install: a file that is not there" "is not a program" deploy/install.sh --binary /nowhere
    printf '#!/bin/false\n' >/tmp/broken
    chmod 755 /tmp/broken
    refused "install: a program that does not run" "does not run on this machine" deploy/install.sh --binary /tmp/broken
    refused "install: nothing to install" "no program beside this script" deploy/install.sh
    refused "uninstall: nobody to answer" "--yes" deploy/uninstall.sh
    refused "uninstall: an unknown argument" "use --yes" deploy/uninstall.sh --no-such
    is "bad input installs nothing" "$(ls -d /usr/local/bin/shoal /etc/systemd/system/shoal.service 2>/dev/null)" ""
}

installation() {
    local said before installer=(deploy/install.sh --binary debug/shoal)
    [ ! -d published ] || installer=(published/install.sh --release published)
    is "cgroups are unified" "$(stat -f -c %T /sys/fs/cgroup)" cgroup2fs
    said=$("${installer[@]}" 2>&1) || fail "install: $said"
    ok "the installed program is the one under test" cmp debug/shoal /usr/local/bin/shoal
    has "install says what comes next" "$said" "shoal swarm init"
    is "the unit is as systemd likes it" "$(systemd-analyze verify shoal.service 2>&1)" ""
    is "it starts at boot" "$(systemctl is-enabled shoal)" enabled
    before=$(daemon)
    said=$("${installer[@]}" 2>&1) || fail "install again: $said"
    is "a second installation changes nothing" "$(grep "install: installed" <<<"$said") $(daemon)" " $before"
    is "the socket is the group's" "$(stat -c '%U %G %a' /run/shoal/shoal.sock)" "root shoal 660"
    refused "no swarm yet" "swarm init" shoal service ls
    ok "a swarm" shoal swarm init --advertise-addr 127.0.0.1
    mkdir -p /tmp/image/bin /tmp/image/tmp
    cp /bin/busybox /tmp/image/bin/
    for word in sh sleep cat tail mknod ls test echo wget nslookup dd; do ln -sf busybox "/tmp/image/bin/$word"; done
    tar -C /tmp/image -cf /tmp/busybox.tar .
    ok "an image" shoal import /tmp/busybox.tar busybox
}

limits() {
    local pid
    create --name limited --replicas 3 --limit-memory 64M --reserve-memory 32M --limit-cpu 0.5 --limit-pids 20 shoal/hello
    until_ok "three tasks with limits" run limited 3
    for pid in $(pids limited); do
        is "memory of $pid" "$(limit "$pid" memory.max)" 67108864
        is "reservation of $pid" "$(limit "$pid" memory.low)" 33554432
        is "cpu of $pid" "$(limit "$pid" cpu.max)" "50000 100000"
        is "pids of $pid" "$(limit "$pid" pids.max)" 20
    done
    create --name hog --restart-condition none --limit-memory 16M busybox /bin/tail /dev/zero
    until_ok "a memory hog is ended, and the task says why" told hog 'non-zero exit (137): out of memory'
    create --name forks --limit-pids 10 busybox /bin/sh -c \
        '(i=0; while [ $i -lt 40 ]; do sleep 1000 & i=$((i+1)); done) 2>/tmp/refused; while read l; do echo $l; done </tmp/refused; while :; do read x </dev/zero; done'
    until_ok "forks beyond the limit are refused" eval 'shoal service logs forks 2>&1 | grep -q "an.t fork\|temporarily unavailable"'
    create --name spin --limit-cpu 0.2 busybox /bin/sh -c 'while :; do :; done'
    until_ok "a task that spins" run spin 1
    pid=$(pids spin)
    until_ok "it is throttled" eval "limit $pid cpu.stat | grep -q 'nr_throttled [1-9]'"
    create --name devices --cap-add MKNOD busybox /bin/sh -c \
        'mknod /tmp/disk b 254 0; cat /tmp/disk >/dev/null && echo read; echo x >/dev/null && head -c 1 /dev/zero >/dev/null; echo done; sleep 1000'
    until_ok "a task with a disk's number" eval 'shoal service logs devices 2>&1 | grep -q done'
    has "the disk is refused" "$(shoal service logs devices 2>&1)" "not permitted"
    is "the disk is not read" "$(shoal service logs --raw devices 2>&1 | grep -c '^read')" 0
    shoal service rm hog forks spin devices >/dev/null
}

services() {
    local inside vip before answered=0 i
    shoal network create --driver overlay back >/dev/null || fail "network create"
    create --name web --replicas 3 --network back --publish 8080:80 shoal/hello
    create --name probe --network back busybox /bin/sleep 100000
    until_ok "three replicas" run web 3
    until_ok "a probe" run probe 1
    until_ok "the published port answers" answers "$URL"
    has "all three answer" "$(for i in $(seq 30); do curl -s $URL; done | grep '^task:' | sort -u | wc -l)" 3
    inside="nsenter --target $(pids probe) --mount --net --root --wd=/ --"
    until_ok "the name is known" eval "$inside /bin/nslookup -type=a web | grep -q ^Name:"
    vip=$($inside /bin/nslookup -type=a web | sed -n '/^Name:/,$s/^Address: *//p')
    has "it is a virtual address" "$(shoal service inspect web --format '{{range .Endpoint.VirtualIPs}}{{println .Addr}}{{end}}')" "$vip/"
    until_ok "which answers" eval "$inside /bin/wget -q -O - http://$vip/ | grep -q 'task: web'"
    create --name checked --health-cmd 'test -e /tmp/ok' --health-interval 1s --health-start-period 600s \
        --health-start-interval 1s busybox /bin/sh -c 'sleep 3; echo > /tmp/ok; sleep 100000'
    until_ok "a task becomes healthy by a check inside" run checked 1
    has "and is shown so" "$(shoal ps --filter name=checked)" "(healthy)"
    create --name talks busybox /bin/sh -c 'echo hello from inside; sleep 100000'
    until_ok "logs" eval 'shoal service logs talks | grep -q "hello from inside"'
    shoal service rm checked talks >/dev/null
    until_ok "doctor has nothing to say" healthy

    before=$(pids web; pids limited)
    kill -9 "$(daemon)"
    for i in $(seq 50); do answers "$URL" && answered=$((answered + 1)); done
    is "requests while the daemon is dead" "$answered" 50
    until_ok "systemd starts it again" eval 'shoal info >/dev/null'
    until_ok "with the same tasks" eval "[ \"\$(pids web; pids limited)\" = '$before' ]"
    kill -9 "$(supervisor)"
    until_ok "another supervisor" supervisor
    ok "tasks outlive their supervisor" eval "kill -0 $(echo $before)"
    until_ok "and are known to the next" eval "[ \"\$(pids web; pids limited)\" = '$before' ]"
    shoal service scale --detach web=4 >/dev/null
    until_ok "which starts further ones" run web 4
    until_ok "doctor has nothing to say" healthy
}

# Standalone containers run alongside tasks.
users_containers() {
    local pid said
    ok "a container" shoal run --detach --name box --restart always --memory 64m --cpus 0.5 --pids-limit 20 --publish 8090:80 shoal/hello
    ok "its port answers" answers http://127.0.0.1:8090/
    pid=$(shoal inspect --format '{{.State.Pid}}' box)
    is "its memory" "$(limit "$pid" memory.max)" 67108864
    is "its CPU limit" "$(limit "$pid" cpu.max)" "50000 100000"
    is "its processes" "$(limit "$pid" pids.max)" 20
    ok "more memory" shoal update --memory 80m --memory-swap 80m box
    is "is there at once" "$(limit "$pid" memory.max)" 83886080
    ok "pause" shoal pause box
    has "it stands still" "$(limit "$pid" cgroup.events)" "frozen 1"
    ok "unpause" shoal unpause box
    ok "a second container" shoal run --detach --name tool --memory 32m busybox /bin/sleep 100000
    has "a command in it" "$(shoal exec tool /bin/cat /proc/self/cgroup)" "0::/"
    is "has its limits" "$(shoal exec tool /bin/cat /sys/fs/cgroup/memory.max)" 33554432
    has "and is counted" "$(shoal stats --no-stream --format '{{.MemUsage}}' tool)" "/ 32MiB"
    shoal run --name greedy --memory 16m busybox /bin/tail /dev/zero >/dev/null 2>&1
    is "one that wants more is ended" "$? $(shoal inspect --format '{{.State.OOMKilled}}' greedy)" "137 true"
    shoal rm --force tool greedy >/dev/null
    is "the default CPU shares give the default weight" "$(shoal run --rm --cpu-shares 1024 busybox /bin/cat /sys/fs/cgroup/cpu.weight)" 100
}

apparmor() {
    local huge_pages=/sys/kernel/mm/transparent_hugepage/enabled
    # A profile that an earlier release loaded must be replaced.
    printf 'profile docker-default flags=(attach_disconnected) {\n file,\n network,\n capability,\n signal,\n deny /sys/kernel/** r,\n}\n' |
        apparmor_parser --replace || fail "load an old AppArmor profile"
    systemctl restart shoal
    until_ok "a confined container" shoal run --detach --name confined --volume /sys/kernel/security:/sys/kernel/security busybox /bin/sleep 100000
    is "its AppArmor profile" "$(shoal exec confined /bin/cat /proc/1/attr/current)" "docker-default (enforce)"
    is "the AppArmor profile of exec" "$(shoal exec confined /bin/cat /proc/self/attr/current)" "docker-default (enforce)"
    has "huge page settings are readable" "$(shoal exec confined /bin/cat $huge_pages 2>&1)" never
    refused "securityfs is not readable" "ermission denied" shoal exec confined /bin/cat /sys/kernel/security/lsm
    shoal rm --force confined >/dev/null
}

# systemd writes the limits of its scopes again at every reload.
oci_scope() {
    local scope=/sys/fs/cgroup/system.slice/shoal-box.scope
    scope_limits() { (cd $scope && cat memory.max pids.max cpu.max cpu.weight cpuset.cpus | xargs); }
    mkdir -p /tmp/bundle
    cp -a /tmp/image /tmp/bundle/rootfs
    cat >/tmp/bundle/config.json <<'JSON'
{"ociVersion": "1.0.2", "root": {"path": "rootfs"}, "process": {"args": ["/bin/sleep", "999"], "cwd": "/"},
 "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}], "resources": {"memory": {"limit": 67108864, "swap": 134217728},
 "pids": {"limit": 20}, "cpu": {"quota": 50000, "period": 100000, "shares": 2048, "cpus": "0"}}}}
JSON
    shoal oci --systemd-cgroup run --detach --bundle /tmp/bundle box </dev/null >/dev/null 2>/tmp/bundle/log || fail "oci run: $(cat /tmp/bundle/log)"
    systemctl daemon-reload
    is "limits of a scope after a reload" "$(scope_limits)" "67108864 20 50000 100000 174 0"
    ok "oci update" shoal oci update --memory 33554432 --pids-limit 30 --cpu-quota 20000 box
    systemctl daemon-reload
    is "updated limits after a reload" "$(scope_limits)" "33554432 30 20000 100000 174 0"
    ok "oci delete" shoal oci delete --force box
}

docker_names() {
    has "the docker command" "$(docker --version 2>&1)" "Docker version 29."
    is "Docker's socket" "$(curl -s --unix-socket /var/run/docker.sock http://docker/_ping)" OK
}

other_users() {
    useradd --system --groups shoal member
    as() { setpriv --reuid "$1" --regid "$(id -g "$1")" --init-groups env HOME=/ "${@:2}"; }
    ok "a member of the group uses the API" as member shoal info
    refused "other users do not" "ermission denied" as nobody shoal info
    refused "no user reads the data root" "ermission denied" as member cat $DATA/instance
    refused "no user reads containers' output" "ermission denied" as member cat /run/shoal/spool
    userdel member
}

reload() {
    local before
    before=$(daemon)
    labelled() { shoal info --format '{{.Labels}}' | grep -q zone=a; }
    mkdir -p /etc/shoal
    echo '{"labels": ["zone=a"]}' >/etc/shoal/daemon.json
    ok "systemctl reload" systemctl reload shoal
    until_ok "applies daemon.json" labelled
    echo '{"rootless": true}' >/etc/shoal/daemon.json
    refused "a reload of a bad file fails" "failed" systemctl reload shoal
    ok "and keeps the settings" labelled
    is "no reload restarts the daemon" "$(daemon)" "$before"
    rm -r /etc/shoal
}

# The upgrade of docs/upgrade.md for hosts with the .deb.
debian_package() {
    local before pid
    ok "install the package" dpkg --install package/*.deb
    until_ok "its daemon answers" /usr/bin/shoal info
    ok "a container" /usr/bin/shoal run --detach --name kept --publish 8080:80 shoal/hello
    before=$(daemon) pid=$(/usr/bin/shoal inspect --format '{{.State.Pid}}' kept)
    ok "upgrade the package" dpkg --install package/*.deb
    ok "the upgrade restarts the daemon" [ "$(daemon)" != "$before" ]
    until_ok "and not the container" eval "/usr/bin/shoal inspect --format '{{.State.Pid}}' kept | grep -qx $pid"
    is "the daemon runs the package's program" "$(readlink "/proc/$(daemon)/exe")" /usr/bin/shoal
    ok "the port answers" answers "$URL"
    ok "purge the package" dpkg --purge shoal
    is "groups" "$(instances)" ""
    is "processes" "$(pgrep -a shoal)" ""
}

# systemd's changes to the cgroup tree must not affect Shoal's cgroups.
systemds_view() {
    local pid before
    pid=$(pids limited | head -n 1)
    before=$(pids web; pids limited)
    systemctl daemon-reload
    systemctl daemon-reexec
    systemctl set-property --runtime -- system.slice CPUWeight=90 || fail "set-property"
    is "limits after a reload: memory" "$(limit "$pid" memory.max)" 67108864
    is "limits after a reload: cpu" "$(limit "$pid" cpu.max)" "50000 100000"
    systemctl stop shoal
    systemctl daemon-reload
    is "limits while the daemon is stopped" "$(limit "$pid" memory.max) $(limit "$pid" pids.max)" "67108864 20"
    ok "tasks while the daemon is stopped" eval "kill -0 $(echo $before)"
    systemctl start shoal
    until_ok "the same tasks after a stop" eval "[ \"\$(pids web; pids limited)\" = '$before' ]"
    # New tasks use both prepared sandboxes and newly created cgroups.
    shoal service scale --detach limited=5 >/dev/null
    until_ok "five tasks with limits" run limited 5
    for pid in $(pids limited); do is "memory of $pid" "$(limit "$pid" memory.max)" 67108864; done
    is "no unit failed" "$(systemctl list-units --failed --no-legend --plain | grep -v 'job\|firewalld')" ""
    say "systemd: $(systemctl is-system-running), $(systemctl show -p ControlGroup --value shoal): $(cat "/sys/fs/cgroup$(systemctl show -p ControlGroup --value shoal)/cgroup.procs" | wc -l) processes"
    say "journal: $(journalctl -u shoal -p warning --no-pager -o cat | sort | uniq -c | sort -rn | head -n 12)"
}

upgrade() {
    local before daemon
    before=$(pids web; pids limited) daemon=$(daemon)
    { cat debug/shoal; echo another build; } >/tmp/newer
    chmod 755 /tmp/newer
    has "an upgrade says what it does" "$(deploy/install.sh --binary /tmp/newer 2>&1)" "containers keep running"
    ok "the daemon is another one" [ "$(daemon)" != "$daemon" ]
    is "and runs the new program" "$(readlink "/proc/$(daemon)/exe")" /usr/local/bin/shoal
    until_ok "no task was restarted" eval "[ \"\$(pids web; pids limited)\" = '$before' ]"
    until_ok "the supervisor runs the new program" eval 'journalctl -u shoal | grep -q "supervisor upgraded exe=/usr/local/bin/shoal"'
    ok "the port answers" answers "$URL"
}

# A daemon that sees only a delegated cgroup, as in a container.
delegated() {
    local at="--data-root /tmp/nested/data --exec-root /tmp/nested/run" host="--host unix:///tmp/nested/sock"
    mkdir -p /tmp/nested
    # Other processes of the group start and exit while the daemon moves them out of it.
    local neighbours='for _ in 1 2 3 4; do while [ ! -e /tmp/nested/started ]; do /bin/true; done & done'
    systemd-run --quiet --unit nested -p Delegate=yes -p KillMode=process -- unshare --cgroup --mount -- sh -c \
        "umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup || exit; $neighbours
        exec $PWD/debug/shoal daemon --local $at $host --pidfile /tmp/nested/pid"
    nested() { debug/shoal $host "$@"; }
    until_ok "a daemon in a delegated group" nested info
    touch /tmp/nested/started
    nested service create --detach --quiet --name small --limit-memory 64M shoal/hello >/dev/null
    until_ok "runs tasks" eval '[ "$(debug/shoal '"$host"' service ls --format "{{.Replicas}}")" = 1/1 ]'
    local pid
    pid=$(nested inspect --type task "$(nested service ps -q --no-trunc small)" --format '{{.Status.ContainerStatus.PID}}')
    has "in its own subtree" "$(cat "/proc/$pid/cgroup")" "/system.slice/nested.service/shoal-"
    is "with their limits" "$(limit "$pid" memory.max)" 67108864
    systemctl stop nested
    ok "purge" unshare --cgroup --mount -- sh -c "debug/shoal purge $at"
    pid=$(pgrep -f /tmp/nested/run)
    is "purge ends all of it" "$pid" ""
    rm -rf /tmp/nested
}

# Containers under crun and runc. cgroup v2 allows no processes in a cgroup that has children.
other_runtimes() {
    local at="--data-root /tmp/other/data --exec-root /tmp/other/run" name pid
    mkdir -p /tmp/other
    other() { debug/shoal --host unix:///tmp/other/sock "$@"; }
    systemd-run --quiet --unit other -p KillMode=process -- "$PWD/debug/shoal" daemon $at --host unix:///tmp/other/sock \
        --pidfile /tmp/other/pid --add-runtime crun=crun --add-runtime runc=runc
    until_ok "a daemon that knows other runtimes" other info
    ok "an image" other import /tmp/busybox.tar busybox
    for name in crun runc; do
        ok "a container by $name" other run --detach --name "$name" --runtime "$name" --memory 64m --pids-limit 20 \
            --health-cmd true --health-interval 1s busybox /bin/sleep 100000
        pid=$(other inspect --format '{{.State.Pid}}' "$name")
        is "its limits" "$(limit "$pid" memory.max) $(limit "$pid" pids.max)" "67108864 20"
        until_ok "it is healthy" eval "other ps --filter name=$name | grep -q '(healthy)'"
        has "a command in it" "$(other exec "$name" /bin/cat /proc/1/cmdline | tr '\0' ' ')" "sleep 100000"
        ok "pause" other pause "$name"
        ok "unpause" other unpause "$name"
        other run --name "greedy-$name" --runtime "$name" --memory 16m busybox /bin/tail /dev/zero >/dev/null 2>&1
        is "one that wants more is ended" "$? $(other inspect --format '{{.State.OOMKilled}}' "greedy-$name")" "137 true"
        ok "remove them" other rm --force "$name" "greedy-$name"
    done
    systemctl stop other
    ok "purge" debug/shoal purge $at
    rm -rf /tmp/other
}

after_reboot() {
    until_ok "the daemon is back" eval 'shoal info >/dev/null'
    until_ok "four replicas are back" run web 4
    until_ok "the published port answers" answers "$URL"
    until_ok "doctor has nothing to say" healthy
    until_ok "a container that restarts is back" answers http://127.0.0.1:8090/
    is "limits are back" "$(limit "$(pids limited | head -n 1)" memory.max)" 67108864
}

removal() {
    local said
    ok "remove the container" shoal rm --force box
    refused "uninstall: a manager" "swarm leave --force" deploy/uninstall.sh --yes
    ok "the service runs all the same" answers "$URL"
    ok "leave" shoal swarm leave --force
    until_ok "no container's group is left" eval '[ -z "$(containers)" ]'
    said=$(deploy/uninstall.sh --yes 2>&1) || fail "uninstall: $said"
    is "groups" "$(instances)" ""
    is "processes" "$(pgrep -a shoal)" ""
    is "files" "$(ls -d /var/lib/shoal /run/shoal /run/systemd/network/*shoal* /usr/local/bin/docker /run/docker.sock /usr/local/bin/shoal /usr/local/share/doc/shoal /etc/systemd/system/shoal.service /etc/systemd/system/multi-user.target.wants/shoal.service 2>/dev/null)" ""
    is "mounts" "$(grep shoal /proc/self/mountinfo)" ""
    is "loop devices" "$(losetup --all)" ""
    is "links" "$(ip -o link | cut -d: -f2 | tr -d ' ' | grep -v '^lo$\|^eth\|^dummy')" ""
    is "rules" "$(nft list ruleset | grep shoal; ip rule | grep -v 'lookup \(local\|main\|default\)')" ""
    is "the group" "$(getent group shoal)" ""
    is "no unit" "$(systemctl list-units --all --no-legend --plain 'shoal*')" ""
    ok "a second removal" deploy/uninstall.sh --yes
    # Install again, and this time keep the data.
    ok "install again" deploy/install.sh --binary debug/shoal
    ok "a swarm" shoal swarm init --advertise-addr 127.0.0.1
    create --name web --replicas 1 --publish 8080:80 shoal/hello
    until_ok "a task" run web 1
    said=$(deploy/uninstall.sh --yes --keep-data 2>&1) || fail "uninstall --keep-data: $said"
    ok "its task goes on" answers "$URL"
    ok "install a third time" deploy/install.sh --binary debug/shoal
    until_ok "and is taken up" run web 1
    ok "leave" shoal swarm leave --force
    ok "uninstall" deploy/uninstall.sh --yes
    is "groups" "$(instances)" ""
    is "processes" "$(pgrep -a shoal)" ""
}

# The machine is both the laptop and the empty server.
node_add() {
    local said before pid holder
    laptop() { debug/shoal --config /tmp/laptop "$@"; }
    ip link add lan0 type veth peer name lan1
    ip address add 10.0.0.2/24 dev lan0
    ip link set lan0 up
    ip link set lan1 up
    mkdir -p -m 700 /root/.ssh
    ssh-keygen -q -N '' -t ed25519 -f /root/.ssh/id_ed25519
    cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
    echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/root/.ssh/known_hosts
    ok "sshd" systemctl start ssh

    said=$(laptop node add root@10.0.0.2 2>&1) || fail "node add: $said"
    has "node add creates a swarm" "$said" "joined as a manager at 10.0.0.2"
    is "node add warns of nothing" "$(grep WARNING <<<"$said")" ""
    is "the unit is enabled and running" "$(systemctl is-enabled shoal) $(systemctl is-active shoal)" "enabled active"
    is "the context reaches the swarm" "$(laptop context show) $(laptop node ls --format '{{.ManagerStatus}}')" "10.0.0.2 Leader"
    ok "the VXLAN filter" eval "nft list ruleset | grep -q 'chain vxlan'"
    create --name web --route x.test:80 shoal/hello
    until_ok "a task" run web 1

    https() { curl -fsS --max-time 20 --cacert /tmp/ca.pem --resolve x.test:443:10.0.0.2 -o /dev/null https://x.test/; }
    holder() { pgrep -o -f ' router-holder '; }
    # uninterrupted WHAT COMMAND...: it succeeds, and so do all requests while it runs
    uninterrupted() {
        local requests
        rm -f /tmp/stop
        (until [ -e /tmp/stop ]; do https 2>&1; sleep 0.2; done >/tmp/failures) &
        requests=$!
        ok "$@"
        touch /tmp/stop
        wait "$requests"
        is "$1: failed requests" "$(cat /tmp/failures; https 2>&1)" ""
    }
    until_ok "the router serves HTTPS" eval 'laptop router ca >/tmp/ca.pem && https'
    holder=$(holder)
    uninterrupted "systemctl restart" timeout 120 sh -c 'systemctl restart shoal && until shoal node ls; do sleep 1; done'
    is "the router is the same process" "$(holder)" "${holder:-missing}"

    before=$(daemon) pid=$(pids web)
    has "node add again" "$(laptop node add root@10.0.0.2 2>&1)" "up to date"
    is "does not restart the daemon" "$(daemon)" "$before"
    systemctl disable --quiet --now shoal
    has "node add with a stopped daemon" "$(laptop node add root@10.0.0.2 2>&1)" "starting the stopped daemon"
    is "repairs the unit" "$(systemctl is-enabled shoal) $(systemctl is-active shoal)" "enabled active"
    before=$(daemon)
    { cat debug/shoal; echo another build; } >/tmp/newer
    uninterrupted "node add with another build" laptop node add --binary /tmp/newer root@10.0.0.2
    ok "restarts the daemon" [ "$(daemon)" != "$before" ]
    is "and keeps the task" "$(pids web)" "$pid"
    until_ok "the router is upgraded too" eval "[ \"\$(holder)\" != $holder ] && https"

    ok "leave" shoal swarm leave --force
    ok "uninstall" deploy/uninstall.sh --yes
    is "processes" "$(pgrep -a shoal; holder)" ""
    systemctl stop ssh
    ip link delete lan0
    rm -rf /etc/shoal /root/.ssh /tmp/laptop /tmp/newer
}

# What cloud-init would write: cloud PATH
cloud() {
    mkdir -p "$(dirname "$1")"
    awk -v path="$1" '/^  - path: / { here = $3 == path } /^runcmd:/ { here = 0 }
        here && (/^      / || /^$/) { print substr($0, 7) }' deploy/cloud-init/manager.yaml >"$1"
}

cloud_init() {
    local first=/usr/local/sbin/shoal-first-boot env=/etc/shoal/node.env
    cloud $first
    cloud $env
    cloud /etc/systemd/system/shoal.service
    chmod 755 $first
    sed -i "s|^SHOAL_URL=.*|SHOAL_URL=file://$PWD/debug/shoal|; s|^ADVERTISE=.*|ADVERTISE=127.0.0.1|
        s|^SHOAL_SHA256=.*|SHOAL_SHA256=$(echo | sha256sum | cut -d' ' -f1)|" $env
    refused "cloud-init: another program than meant" "FAILED" $first
    is "it is not installed" "$(ls /usr/local/bin)" "shoal.new"
    sed -i "s|^SHOAL_SHA256=.*|SHOAL_SHA256=$(sha256sum debug/shoal | cut -d' ' -f1)|" $env
    ok "cloud-init: the first boot" $first
    ok "a second one" $first
    is "a swarm of one" "$(shoal node ls --format '{{.ManagerStatus}}')" Leader
    ok "leave" shoal swarm leave --force
    ok "uninstall" deploy/uninstall.sh --yes
    rm -rf $first /etc/shoal
    is "groups" "$(instances)" ""
    is "processes" "$(pgrep -a shoal)" ""
}

reboot() {
    [ "$failed" = 0 ] || journalctl -u shoal --no-pager -o cat | tail -n 60
    touch reboot
    date +%s >rebooted
    echo "$passed $failed" >counts
    exit 0
}

# Runs the parts in the file "only", and exits. The file keeps those that remain for the next boot.
selected_parts() {
    local part rest
    while read -r part rest <only && [ -n "$part" ]; do
        echo "$rest" >only
        if declare -F "$part" >/dev/null; then "$part"; else fail "there is no part named $part"; fi
    done
    say "$passed passed, $failed failed"
    exit $((failed > 0))
}

. ./binfmt.sh
. ./host_services.sh
. ./lan.sh
. ./storage.sh
. ./unprivileged.sh
. ./updates.sh
. ./usage.sh
. ./volumes.sh

say "$(uname -r), $(systemctl --version | head -n 1)"
if [ ! -e rebooted ]; then
    bad_input
    for test in debug/deps/*; do
        [ -x "$test" ] || continue
        say "$test"
        # shellcheck disable=SC2046 # a word each
        if PATH=$PWD/tools:$PATH SHOAL_TEST_PROGRAMS=$PWD/tools SHOAL_TEST_TIMEOUT_FACTOR=4 \
            "$test" --test-threads 1 --include-ignored $(cat tests); then
            pass "$test"
        else
            # The daemons' logs would be lost with the machine's disk.
            tail -n 60 /tmp/shoal-*.log
            fail "$test"
        fi
    done
    grep -qsx node_add only || installation
    [ ! -e only ] || selected_parts
    docker_names
    other_users
    reload
    limits
    services
    users_containers
    apparmor
    oci_scope
    systemds_view
    upgrade
    delegated
    other_runtimes
    lan_drivers
    sampling
    nfs_volumes
    quotas
    emulated_builds
    compose_project
    automatic_updates
    rootless
    system_container
    network_managers
    firewalls
    protected_volume
    reboot
else
    read -r passed failed <counts
    say "going down took $(($(date +%s) - $(cat rebooted) - began)) s, with the boot loader's"
    [ ! -e only ] || selected_parts
    after_reboot
    protected_volume_after_reboot
    docker_names
    removal
    cloud_init
    node_add
    debian_package
fi
say "$passed passed, $failed failed"
exit $((failed > 0))
