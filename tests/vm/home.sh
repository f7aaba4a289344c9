#!/usr/bin/env bash
# Public servers, and workers behind a masquerading router with no forwarded port. tests/vm.sh --home
# runs this in its VM, whose kernel has WireGuard. Each server is a set of namespaces (server.sh), and
# the VM itself is the laptop and the internet. Arguments select parts.
set -u
cd "$(dirname "$0")"
JOB=$PWD
WORK=/var/tmp/home
export PATH=$WORK/bin:$JOB/debug:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=$WORK RESTIC_DIR=/srv/restic
VPS=203.0.113.1
SECOND_VPS=203.0.113.2
failed=0

pass() { printf '%4d  ok    %s\n' $SECONDS "$*"; }
fail() { printf '%4d  FAIL  %s\n' $SECONDS "$*"; failed=1; }
# ok WHAT COMMAND...: it succeeds. Its output stays in $said.
ok() { if said=$("${@:2}" 2>&1 </dev/null); then pass "$1"; else fail "$1: $said"; fi; }
refused() { if said=$("${@:2}" 2>&1 </dev/null); then fail "$1: succeeded: $said"; else pass "$1 is refused"; fi; }
says() { case $said in *"$1"*) pass "  $1" ;; *) fail "no \"$1\" in: $said" ;; esac; }
# within SECONDS WHAT COMMAND...
within() {
    local start=$SECONDS
    until said=$("${@:3}" 2>&1 </dev/null); do
        if [ $((SECONDS - start)) -ge "$1" ]; then fail "$2: $said"; return; fi
        sleep 1
    done
    pass "$2, after $((SECONDS - start)) s"
}

inside() { nsenter --net="/run/netns/$1" "${@:2}"; }
init_of() { pgrep -P "$(cat "$WORK/$1/pid")"; }
on() { nsenter --target "$(init_of "$1")" --mount --net --uts --ipc --pid env HOME=/root sh -ec "$2"; }

# router NAME ADDRESS: its link drops packets above 1492 bytes in both directions, and all ICMP.
router() {
    ip netns add "$1"
    ip link add name "$1" mtu 1492 master internet up type veth peer name wan mtu 1500 netns "$1"
    inside "$1" sh -ec "ip link add lan up type bridge; ip address add 192.168.1.1/24 dev lan
        ip address add $2/24 dev wan; ip link set wan up; sysctl -qw net.ipv4.ip_forward=1"
    inside "$1" nft -f - <<'RULES'
table ip router {
    chain source { type nat hook postrouting priority 100; oifname wan masquerade fully-random; }
    chain inbound { type filter hook prerouting priority 0; iifname wan ct state new drop; }
    chain errors { type filter hook postrouting priority 0; ip protocol icmp drop; }
}
RULES
}

# provider NAME ADDRESS SERVER: a cloud's 1:1 NAT.
provider() {
    router "$1" "$2"
    ip link set "$1" mtu 1500
    inside "$1" nft -f - <<RULES
flush ruleset
table ip provider {
    chain inbound { type filter hook prerouting priority 0; ip daddr $2 ip daddr set $3; }
    chain outbound { type filter hook postrouting priority 0; oifname wan ip saddr set $2; }
}
RULES
}

# power_on NAME ADDRESS [ROUTER]
power_on() {
    local gateway=203.0.113.254 port=port$RANDOM
    ip netns add "$1"
    ip link add "$port" type veth peer name eth0 netns "$1"
    if [ $# = 3 ]; then
        gateway=192.168.1.1
        ip link set "$port" netns "$3"
        ip -n "$3" link set "$port" master lan up
    else
        ip link set "$port" master internet up
    fi
    # A veth passes aggregated segments of any size.
    inside "$1" sh -ec "ip link set lo up; ip link set eth0 address 02:00:00:00:00:${2##*.} gso_max_segs 1 up
        ip address add $2/24 dev eth0; ip route add default via $gateway"

    mkdir "$WORK/$1"
    nsenter --net="/run/netns/$1" unshare --mount --pid --uts --ipc --kill-child \
        sh "$JOB/server.sh" "$WORK/$1" "$1" "$WORK/key" /nonexistent >"$WORK/$1/log" 2>&1 </dev/null &
    echo $! >"$WORK/$1/pid"
    disown
    within 300 "$1 is on" grep 'Server listening' "$WORK/$1/log"
    # With one file for all servers, the emulator translates the program once, and nothing is uploaded.
    ln "$JOB/debug/shoal" "$WORK/$1/local/bin/"
    on "$1" 'cat /proc/sys/kernel/random/uuid >/run/boot; mount --bind /run/boot /proc/sys/kernel/random/boot_id'
}

# Takes the arguments of power_on. Only Shoal's files survive.
power_cycle() {
    local old=$WORK/$1.$RANDOM init
    init=$(init_of "$1")
    ip -n "$1" link delete eth0
    kill -9 "$init"
    while [ -e "/proc/$init" ]; do sleep 1; done
    ip netns delete "$1"
    mv "$WORK/$1" "$old"

    power_on "$@"
    mv "$old/root/var/lib/shoal" "$WORK/$1/root/var/lib/"
    on "$1" 'setsid -f shoal daemon --vxlan-nodes-only >/var/log/shoal.log 2>&1 </dev/null'
}

# visit ADDRESS PATH
visit() { curl -fsS --max-time "${LIMIT:-5}" --cacert "$WORK/ca.pem" --resolve "shop.test:443:$1" "https://shop.test/$2"; }
large() { LIMIT=120 visit "$1" large | cmp - "$WORK/shop/large"; }
both_answer() { [ "$(for _ in $(seq 6); do visit "$1" etc/hostname || break; done | sort -u | wc -l)" = 2 ]; }
both_connect_from() {
    [ "$(on vps 'shoal node inspect home nas --format "{{.Status.State}} {{.Status.Addr}}"' | sort -u)" = "ready $1" ]
}
deploy() { (cd "$WORK/shop" && shoal deploy --yes); }

set_up() {
    modprobe wireguard
    mkdir -p "$WORK/bin" "$WORK/shop"
    ssh-keygen -q -N '' -t ed25519 -f "$WORK/key"
    echo "* $(cat "$WORK/key.pub")" >"$WORK/known_hosts"
    cat >"$WORK/ssh_config" <<CONFIG
ProxyCommand nsenter --net=/run/netns/%h busybox nc 127.0.0.1 22
IdentityFile $WORK/key
UserKnownHostsFile $WORK/known_hosts
KexAlgorithms curve25519-sha256
BatchMode yes
CONFIG
    printf '#!/bin/sh\nexec /usr/bin/ssh -F %s "$@"\n' "$WORK/ssh_config" >"$WORK/bin/ssh"
    chmod 755 "$WORK/bin/ssh"

    ip link add internet up type bridge
    ip address add 203.0.113.254/24 dev internet
    echo "$VPS shop.test" >>/etc/hosts
    router router1 203.0.113.101
    router router2 203.0.113.102
    provider cloud $SECOND_VPS 192.168.1.20
    power_on vps $VPS
    power_on vps2 192.168.1.20 cloud
    power_on home 192.168.1.10 router1
    power_on nas 192.168.1.11 router1
    power_on cabin 192.168.1.10 router2

    cp /bin/busybox "$WORK/shop/"
    head -c 2000000 /dev/urandom >"$WORK/shop/large"
    printf 'FROM scratch\nCOPY busybox large /\nCMD ["/busybox", "httpd", "-f", "-h", "/"]\n' >"$WORK/shop/Dockerfile"
    cat >"$WORK/shop/compose.yaml" <<'COMPOSE'
services:
  web:
    build: .
    restart: always
    ports: ["8080:80"]
    x-routes: ["shop.test:80"]
    deploy:
      mode: global
      placement:
        constraints: [node.role == worker, node.hostname != vps2]
COMPOSE

    inside vps busybox httpd -f -p 81 -h "$WORK/shop" >/dev/null 2>&1 &
    within 60 "the link passes small packets" inside home curl -fsS --max-time 5 "http://$VPS:81/Dockerfile"
    refused "a full-size packet" inside home curl -fsS --max-time 10 -o /dev/null "http://$VPS:81/large"
    says "timed out"
}

two_commands() {
    ok "node add" shoal node add root@home root@vps
    says "vps: joined as a manager at $VPS"
    says "home: joined as a worker behind NAT"
    ok "deploy" deploy
    says "https://shop.test"

    shoal router ca >"$WORK/ca.pem"
    ok "a large response by HTTPS" large $VPS
    ok "and at a published port" eval "curl -fsS --max-time 120 http://$VPS:8080/large | cmp - $WORK/shop/large"
    ok "doctor at home" on home 'shoal doctor'
    ok "node add again" shoal node add --no-check root@vps root@home
}

refusals() {
    refused "a second home" shoal node add root@cabin
    says "different NAT routers"
    ok "no daemon has run there" on cabin 'test ! -e /var/lib/shoal'
    refused "a promotion" shoal node promote home
    says Tailscale
    refused "the end of encryption" shoal swarm update --encrypt=false
    says "behind NAT"
}

more_servers() {
    ok "node add" shoal node add root@nas root@vps2
    says "nas: joined as a worker behind NAT"
    says "vps2: joined as a worker at $SECOND_VPS"
    ok "no tasks on the manager" shoal node update --availability pause vps
    within 300 "the new public node reaches both workers" both_answer $SECOND_VPS
    ok "a large response through it" large $SECOND_VPS
}

new_address() {
    ip -n router1 address flush dev wan
    ip -n router1 address add 203.0.113.111/24 dev wan
    within 30 "traffic and sessions resume" eval "both_answer $VPS && both_answer $SECOND_VPS && both_connect_from 203.0.113.111"
}

closed_port() {
    inside vps2 nft 'add table ip closed; add chain ip closed input { type filter hook input priority 0; }
        add rule ip closed input ip saddr != 203.0.113.1 udp dport 4790 drop'
    within 120 "status names the port" eval "shoal status | grep 'UDP port 4790 of vps2 to all'"
    within 120 "route ls names the router" eval "shoal route ls 2>&1 | grep 'vps2 reaches no task'"
    inside vps2 nft delete table ip closed
}

reboots() {
    power_cycle home 192.168.1.12 router1
    within 300 "a worker returns with another LAN address" both_answer $VPS
    power_cycle vps $VPS
    within 300 "the manager returns" both_answer $VPS
    ok "a large response" large $VPS
    ok "decline backups" shoal backup off
    within 300 "no problem remains" shoal status
}

unencrypted_swarm() {
    power_on vps3 203.0.113.3
    ok "another swarm" shoal node add --name other --no-check root@vps3
    ok "without encryption" shoal swarm update --encrypt=false
    ok "a home joins it" shoal node add root@cabin
    says "All traffic between nodes is encrypted"

    ok "no tasks on the manager" shoal node update --availability pause vps3
    sed -i '/deploy:/,$d' "$WORK/shop/compose.yaml"
    sed -i "s/$VPS shop.test/203.0.113.3 shop.test/" /etc/hosts
    ok "deploy without constraints" deploy
    ok "the task's node" shoal service ps --format '{{.Node}}' shop_web
    says cabin
}

[ $# -gt 0 ] || set -- set_up two_commands refusals more_servers new_address closed_port reboots unencrypted_swarm
for part; do
    "$part"
    [ $failed = 0 ] || { grep -v ' INFO ' "$WORK"/*/root/var/log/shoal.log | tail -n 20; exit 1; }
done
