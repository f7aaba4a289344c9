#!/usr/bin/env bash
# A cluster of two servers. The VM enforces SELinux and runs firewalld, and a set of namespaces
# (server.sh) has neither. tests/vm.sh --selinux-cluster runs this in a closed network namespace,
# which is also the laptop, and passes the job's directory and the function boot.
set -euo pipefail
job=$1 cache=${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests
PLAIN=10.9.0.2
ENFORCING=10.9.0.3
mkdir "$job"/{backups,bin,guest,plain,shop}

ip link set lo up
# Without its own address, a bridge takes another one when a port is removed.
ip link add switch address 02:00:00:00:00:01 up type bridge
ip address add 10.9.0.1/24 dev switch
ip tuntap add guest mode tap
ip link set guest master switch up

ssh-keygen -q -N '' -t ed25519 -f "$job/key"
cp "$job/key.pub" "$job/guest/"
cat >"$job/ssh_config" <<CONFIG
IdentityFile $job/key
UserKnownHostsFile $job/known_hosts
StrictHostKeyChecking accept-new
LogLevel ERROR
CONFIG
printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$job/ssh_config" >"$job/bin/ssh"
chmod 755 "$job/bin/ssh"
PATH=$job/bin:$PATH

# This runs at each boot of the VM, which powers off when it ends.
cat >"$job/guest/run.sh" <<GUEST
link=\$(ls /sys/class/net | grep -m 1 '^e')
ip address add $ENFORCING/24 dev "\$link"
ip link set "\$link" up
ip route add default via 10.9.0.1
install -D -m 600 key.pub ~root/.ssh/authorized_keys
restorecon -R ~root
# Debian's policy discards firewalld's replies, so firewall-cmd cannot open the ports.
firewall-offline-cmd --add-port=80/tcp --add-port=2377/tcp --add-port=4789-4790/udp
systemctl start firewalld
systemctl start ssh
until [ -e /run/finished ]; do sleep 1; done
GUEST

shoal() { "$job/debug/shoal" --config "$job/laptop" "$@"; }
plain() { ssh -o BatchMode=yes -o ConnectTimeout=10 root@$PLAIN "$@"; }
enforcing() { ssh -o BatchMode=yes -o ConnectTimeout=30 root@$ENFORCING "$@"; }
# check WHAT GOT WANTED
check() { if [ "$2" = "$3" ]; then echo "ok    $1"; else echo "FAIL  $1: $2, not $3"; exit 1; fi; }

boot "$job/guest" -nic tap,model=virtio-net-pci,ifname=guest,script=no,downscript=no &
machine=$!
unshare --net --mount --pid --uts --ipc --kill-child \
    sh tests/cluster/src/server.sh "$job/plain" plain "$job/key" "$cache/server" 2>"$job/plain/log" &
server=$!
"$cache/backups/bin/rclone" serve restic --config '' --quiet --addr 10.9.0.1:8000 "$job/backups" &
target=$!
finish() {
    enforcing touch /run/finished || true
    kill "$target"
    # The server shares this machine's cgroups, which only "purge" removes.
    nsenter --target "$(pgrep -P "$server")" --mount --net --pid sh -c 'kill -9 -1; sleep 1; shoal purge' || true
    kill -9 "$server"
    wait "$machine"
}
trap finish EXIT

until grep -qs 'Server listening' "$job/plain/log"; do kill -0 "$server"; sleep 1; done
ip link add plain master switch up type veth peer eth0 netns "$server"
nsenter --target "$server" --net sh -ec "ip link set lo up; ip link set eth0 up; ip address add $PLAIN/24 dev eth0; ip route add default via 10.9.0.1"
until enforcing true 2>/dev/null; do kill -0 "$machine"; sleep 2; done

check "SELinux and firewalld" "$(enforcing 'getenforce; systemctl is-active firewalld' | xargs)" "Enforcing active"
shoal node add --no-packages root@$PLAIN root@$ENFORCING

cd "$job/shop"
cp /bin/busybox .
cat >Dockerfile <<'FILE'
FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
FILE
echo shipped >page.html
cat >compose.yaml <<'FILE'
name: shop
services:
  web:
    build: .
    command: httpd -f -p 8000 -h /site
    init: true
    volumes: ["data:/site/data", "./page.html:/site/page.html:ro,Z"]
    x-routes: ["http://shop.test:8000"]
volumes:
  data:
FILE
write() { shoal project exec -T web sh -c "mkdir -p /site/data/sub; echo $1 >/site/data/sub/note"; }
# Prints the shipped file and the volume's file, as each server's router returns them.
pages() {
    local server
    for server in $PLAIN $ENFORCING; do
        curl --fail --silent --show-error --noproxy '*' --retry 20 --retry-all-errors --retry-delay 1 \
            --connect-to "::$server:" http://shop.test/{page.html,data/sub/note}
    done | xargs
}
# serves WHAT NOTE NODE
serves() {
    check "$1: the pages" "$(pages)" "shipped $2 shipped $2"
    check "$1: the node" "$(shoal service ps --filter desired-state=running --format '{{.Node}}' shop_web)" "$3"
}
# Prints the SELinux types of the volume's files.
types() { enforcing find /var/lib/shoal/volumes/shop_data/_data -printf "'%Z\n'" | cut -d: -f3 | sort -u | xargs; }

shoal node update --availability pause host
shoal deploy --yes --no-check
shoal node update --availability active host
write first
serves "a deployment" first plain

shoal backup init rest:http://10.9.0.1:8000/ --recovery-file "$job/recovery"
shoal backup run shop
write second

shoal volume move --yes shop_data host
serves "a move to SELinux" second host
check "moved files get the host's label" "$(types)" var_lib_t

shoal project restore --yes
serves "a restore of a backup without labels" first host
check "restored files get the host's label" "$(types)" var_lib_t

echo changed >other.html
sed -i 's|volumes: \["|&./other.html:/site/other.html:ro", "|' compose.yaml
shoal deploy --yes --no-check
write third
serves "an update under SELinux" third host

shoal backup run shop
shoal node reboot --yes host
check "SELinux and firewalld after a reboot" "$(enforcing 'getenforce; systemctl is-active firewalld' | xargs)" "Enforcing active"
serves "a reboot" third host

write fourth
shoal volume move --yes shop_data plain
serves "a move from SELinux" fourth plain
shoal project restore --yes
serves "a restore of a backup with labels" third plain

check "the kernel denied Shoal nothing" "$(enforcing journalctl _TRANSPORT=kernel | grep 'avc: *denied' | grep -E 'comm="(shoal|tokio|restic|httpd)')" ""
