# shellcheck shell=bash
# The parts of host.sh that run Shoal next to a host's firewall, network manager and SELinux.

# Prints a code block of deploy/firewall.md: recipe HEADING NUMBER
recipe() {
    awk -v heading="## $1" -v wanted="$2" '
        /^## / { here = $0 == heading; next }
        here && /^```/ { fence++; next }
        here && fence == 2 * wanted - 1 { sub(/ +#.*/, ""); print }' deploy/firewall.md
}
run_recipe() {
    local line
    while read -r line; do [ -z "$line" ] || ok "$line" eval "$line"; done < <(recipe "$1" 1)
}

# Runs a command on the other host. Debian's SELinux policy denies iproute2 other namespaces.
outside() { nsenter --target "$outside_server" --net "$@"; }

# Creates another host with a web server, and the containers that exchange traffic with it.
add_outside() {
    mkdir -p /tmp/served
    echo hello >/tmp/served/index.html
    unshare --net busybox httpd -f -p 8000 -h /tmp/served &
    outside_server=$!
    until_ok "another host" grep -q busybox "/proc/$outside_server/comm"

    ip link add out0 type veth peer name eth0
    busybox ip link set eth0 netns "$outside_server"
    ip address add 10.9.0.1/24 dev out0
    ip link set out0 up
    outside ip address add 10.9.0.2/24 dev eth0
    outside ip address add 10.0.1.2/32 dev eth0
    outside ip link set eth0 up
    ip route add 10.0.1.2 via 10.9.0.2
    outside ip route add default via 10.9.0.1

    [ -n "$(shoal service ls --quiet --filter name=web)" ] || create --name web --publish 8080:80 shoal/hello
    [ -n "$(shoal ps --quiet --filter name=box)" ] || shoal run --detach --name box --publish 8090:80 shoal/hello >/dev/null
    add_clients
    until_ok "both ports answer without a firewall" eval 'from_outside 8080 && from_outside 8090'
}
remove_outside() {
    remove_clients
    ip link delete out0
    kill "$outside_server"
    until_ok "doctor has nothing to say" healthy
}

# Starts a container in a new network of each kind.
add_clients() {
    local name
    shoal network create --driver overlay --attachable --subnet 10.77.0.0/24 routed >/dev/null
    shoal network create --opt com.docker.network.bridge.name=named0 named >/dev/null
    shoal network create bridged >/dev/null
    for name in routed named bridged; do
        ok "a container in the network $name" shoal run --detach --name $name --network $name busybox /bin/sleep 100000
    done
    client_pids=$(shoal inspect --type container --format '{{.State.Pid}}' routed named bridged)
}
remove_clients() {
    shoal rm --force routed named bridged >/dev/null
    shoal network rm named bridged >/dev/null
    until_ok "the overlay network is removed" shoal network rm routed
}
clients_get_out() {
    local pid
    for pid in ${client_pids:-missing}; do
        timeout 10 nsenter --target "$pid" --net busybox wget -q -O /dev/null http://10.9.0.2:8000/ || return
    done
}

from_outside() { outside curl -fsS --max-time 3 -o /dev/null "http://10.9.0.1:$1/"; }
# Prints the cluster ports that accept packets from an address, as counted by a final chain.
open_to() {
    nft -f - <<'RULES'
table ip probe {
    chain last {
        type filter hook input priority 200;
        iifname out0 tcp dport 2377 counter drop
        iifname out0 udp dport 4789 counter drop
        iifname out0 udp dport 4790 counter drop
    }
}
RULES
    outside python3 - "$1" <<'PYTHON'
import socket, sys
for kind, port in (socket.SOCK_DGRAM, 4789), (socket.SOCK_DGRAM, 4790), (socket.SOCK_STREAM, 2377):
    with socket.socket(type=kind) as sender:
        sender.bind((sys.argv[1], 0))
        sender.settimeout(0.5)
        if sender.connect_ex(("10.9.0.1", port)) == 0:
            sender.send(b"x")
PYTHON
    nft list table ip probe | sed -n 's/.*dport \([0-9]*\) counter packets [1-9].*/\1/p' | xargs
    nft delete table ip probe
}
# Behind a firewall that opens port 8080, and not 8090 unless it opens all: behind NAME [all]
behind() {
    until_ok "$1: the open port answers" from_outside 8080
    case "${2-}:$(from_outside 8090 2>/dev/null && echo open)" in
    :open) fail "$1: the closed port answers" ;;
    all:) fail "$1: the other port does not answer" ;;
    *) pass "$1: another port is as its page says" ;;
    esac
    is "$1: open to nodes" "$(open_to 10.0.1.2)" "2377 4789 4790"
    is "$1: open to strangers" "$(open_to 10.9.0.2)" ""
    until_ok "$1: containers get out" clients_get_out
    ok "$1: the host reaches its services" answers "$URL"
}

with_nftables() {
    { recipe nftables 1; echo 'table inet filter { chain forward { type filter hook forward priority filter; policy drop;'; recipe nftables 2; printf '}\n}\n'; } >/tmp/rules
    ok "nftables: the rules" nft -f /tmp/rules
    behind nftables
    nft delete table inet filter
}

with_ufw() {
    ok "ufw is enabled" ufw --force enable
    run_recipe ufw
    behind ufw
    ok "ufw rejects instead of dropping" ufw default reject routed
    behind "ufw with reject"
    ufw --force reset >/dev/null 2>&1
    ufw --force disable >/dev/null
    nft flush ruleset
    systemctl restart shoal
    until_ok "the daemon restores its rules" answers "$URL"
}

# Rules of the kind that Oracle Cloud's images have.
with_reject_rules() {
    iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited
    iptables -N Provider
    iptables -A OUTPUT -d 169.254.0.0/16 -j Provider
    iptables -A Provider -d 169.254.0.0/16 -p tcp -m tcp -m comment --comment provider -j REJECT --reject-with tcp-reset
    until_ok "reject: containers get out" clients_get_out
    until_ok "reject: status names the blocked pool" eval 'shoal status | grep "overlaps the uplink pool"'
    has "reject: doctor names the rule for a port" "$(shoal doctor 2>&1)" "iptables -I FORWARD -p tcp --dport PORT"

    run_recipe iptables
    ok "reject: iptables can save and restore the rules" eval 'iptables-save >/tmp/rules && iptables-restore /tmp/rules'
    systemctl restart shoal
    until_ok "reject: after a restart, the host reaches its services" answers "$URL"
    until_ok "reject: the open port answers" from_outside 8080
    refused "reject: another port is closed" curl from_outside 8090
    until_ok "reject: doctor has nothing to say" healthy
    nft delete table ip filter
}

with_firewalld() {
    trusted() { firewall-cmd --zone=trusted --list-interfaces; }
    ok "firewalld is started" systemctl start firewalld
    until_ok "firewalld: the daemon adds its interfaces" eval 'trusted | grep "docker0.*u+"'
    ok "firewalld: containers get out without configuration" clients_get_out
    # The recipe ends with a reload.
    run_recipe firewalld
    behind firewalld all
    ok "firewalld is restarted" systemctl restart firewalld
    until_ok "firewalld: the interfaces are back" eval 'trusted | grep "docker0.*u+"'

    remove_clients
    is "firewalld: removed bridges leave the zone" "$(trusted | grep -c 'named0\|br-')" 0
    add_clients
    ok "firewalld: new networks work at once" clients_get_out
    ok "firewalld: the administrator chooses a zone" firewall-cmd --zone=block --change-interface=named0
    until_ok "firewalld: doctor has nothing to say" healthy
    is "firewalld: the daemon keeps that zone" "$(firewall-cmd --get-zone-of-interface=named0)" block
    systemctl stop firewalld
}

firewalls() {
    add_outside
    with_nftables
    with_ufw
    with_reject_rules
    with_firewalld
    remove_outside
}

# Checks that a service leaves existing and new interfaces alone: left_alone UNIT
left_alone() {
    local before
    repairs() { journalctl -u shoal --no-pager -o cat | grep -c 'another program changed'; }
    before=$(repairs)
    ip link add eth9 type veth peer name peer9
    ip link set peer9 up

    ok "$1 is started" systemctl start "$1"
    remove_clients
    add_clients
    ok "$1: containers get out" clients_get_out
    ok "$1 is restarted" systemctl restart "$1"
    udevadm settle
    ok "$1: containers still get out" clients_get_out
    ok "$1: both ports answer" eval 'from_outside 8080 && from_outside 8090'
    ok "$1: doctor has nothing to say" healthy
    is "$1: the daemon had nothing to repair" "$(repairs)" "$before"
}

# Each manager has a configuration that matches all interfaces. eth9 shows that it is in effect.
with_networkd() {
    printf '[Match]\nName=!lo out0\n[Network]\nDHCP=yes\n' >/etc/systemd/network/50-all.network
    left_alone systemd-networkd
    is "systemd-networkd manages only the host's interfaces" \
        "$(networkctl list --no-legend | awk '$5 != "unmanaged" { print $2 }' | sort | xargs)" "eth9 peer9"
    systemctl stop 'systemd-networkd*'
    rm /etc/systemd/network/50-all.network
    ip link delete eth9
}
with_network_manager() {
    local profile=/etc/NetworkManager/system-connections/all.nmconnection
    printf '[connection]\nid=all\ntype=ethernet\nmulti-connect=3\n[ipv4]\nmethod=manual\naddress1=192.0.2.9/32\n[ipv6]\nmethod=ignore\n' >$profile
    chmod 600 $profile
    left_alone NetworkManager
    is "NetworkManager manages only the host's interface" "$(nmcli -g NAME,DEVICE connection show --active | grep ^all:)" all:eth9
    systemctl stop NetworkManager
    rm $profile
    ip link delete eth9
}

network_managers() {
    add_outside
    with_networkd
    with_network_manager
    remove_outside
}

# A project with a build, a volume, a host path, a secret and a device.
compose_project() {
    mkdir -p /tmp/project /srv/shared
    echo hidden >/tmp/project/secret
    echo shared >/srv/shared/file
    printf 'FROM busybox\nRUN busybox mkdir /data && echo built >/data/file\n' >/tmp/project/Dockerfile
    cat >/tmp/project/compose.yaml <<'YAML'
services:
  app:
    build: .
    command: /bin/sleep 100000
    restart: always
    init: true
    devices: ["/dev/vdb:/dev/granted:r"]
    volumes: ["data:/data", "/srv/shared:/shared:z"]
    secrets: [secret]
volumes: {data: {}}
secrets: {secret: {file: ./secret}}
YAML
    in_app() { shoal exec "$(shoal ps --quiet --filter name=project_app)" /bin/sh -c "$1"; }

    ok "deploy a project" env -C /tmp/project shoal deploy --yes
    is "its files" "$(in_app 'cat /data/file /shared/file /run/secrets/secret' 2>&1 | xargs)" "built shared hidden"
    ok "its mounts are writable" in_app 'echo >/data/new && echo >/shared/new'
    ok "its device is readable" in_app 'dd if=/dev/granted of=/dev/null count=1'
    refused "another device is not" "not permitted" in_app 'mknod /dev/other b 254 0 && dd if=/dev/other of=/dev/null count=1'
    ok "remove the project" shoal stack rm project
}

# Run this part last, so that it sees the denials of the others.
selinux() {
    is "SELinux" "$(getenforce)" Enforcing
    say "domains: $(ps -eo label,comm | grep -E 'shoal|hello' | awk '{ print $1 }' | sort -u | xargs)"
    is "the kernel denied Shoal nothing" "$(dmesg | grep 'avc: *denied' | grep -E 'comm="(shoal|tokio|busctl|hello)')" ""
}
