# shellcheck shell=bash
# The part of host.sh that needs the kernel's ipvlan and VLAN modules.

lan_drivers() {
    local mode
    # A trunk to a machine that has an address on the untagged LAN, and one in VLAN 10.
    ip netns add lan
    ip link add trunk0 up type veth peer name eth0 netns lan
    ip addr add 198.51.100.1/24 dev trunk0
    ip -n lan link set eth0 up
    ip -n lan addr add 198.51.100.254/24 dev eth0
    ip -n lan route add 203.0.113.0/24 via 198.51.100.1
    ip -n lan link add link eth0 name eth0.10 up type vlan id 10
    ip -n lan addr add 192.0.2.254/24 dev eth0.10
    on() { shoal run --rm --network "$1" busybox /bin/sh -c "$2"; }
    exists() { ip link show "$1" >/dev/null 2>&1 && echo yes || echo no; }

    ok "a macvlan network on a VLAN" shoal network create -d macvlan --subnet 192.0.2.0/24 --gateway 192.0.2.254 -o parent=trunk0.10 tagged
    has "its VLAN interface is created" "$(ip -d link show trunk0.10)" "802.1Q id 10"
    ok "a container reaches the VLAN" on tagged "ping -c 1 -W 20 192.0.2.254"
    ok "a second network shares the VLAN" shoal network create -d macvlan -o parent=trunk0.10 second
    shoal network rm tagged >/dev/null
    is "the VLAN interface stays for it" "$(exists trunk0.10)" yes
    shoal network rm second >/dev/null
    is "it goes with its last network" "$(exists trunk0.10)" no
    ip link add link trunk0 name trunk0.10 up type vlan id 10
    shoal network create -d ipvlan -o parent=trunk0.10 borrowed >/dev/null
    shoal network rm borrowed >/dev/null
    is "an administrator's VLAN interface stays" "$(exists trunk0.10)" yes

    shoal network create -d ipvlan --subnet 198.51.100.0/24 --gateway 198.51.100.254 --ip-range 198.51.100.64/26 -o parent=trunk0 l2 >/dev/null
    shoal run -d --name peer --network l2 busybox /bin/sleep 600 >/dev/null
    ok "ipvlan l2 reaches the LAN and a name" on l2 "ping -c 1 -W 20 198.51.100.254 && ping -c 1 -W 20 peer"
    is "it has the parent's MAC address" "$(on l2 "cat /sys/class/net/eth0/address")" "$(cat /sys/class/net/trunk0/address)"
    refused "ipvlan with --mac-address" "omit --mac-address" shoal run --rm --network l2 --mac-address 02:00:00:00:00:07 busybox /bin/true
    refused "macvlan beside ipvlan" "already using parent" shoal network create -d macvlan -o parent=trunk0 mixed
    shoal rm -f peer >/dev/null
    shoal network rm l2 >/dev/null

    for mode in l3 l3s; do
        shoal network create -d ipvlan --subnet 203.0.113.0/25 --subnet 203.0.113.128/25 -o parent=trunk0 -o ipvlan_mode=$mode routed >/dev/null
        shoal run -d --name peer --network routed --ip 203.0.113.200 busybox /bin/sleep 600 >/dev/null
        has "ipvlan $mode has no gateway" "$(on routed "ip route")" "default dev eth0"
        ok "it reaches its other subnet" on routed "ping -c 1 -W 20 peer"
        ok "the LAN reaches it by a route" ip netns exec lan busybox ping -c 1 -W 20 203.0.113.200
        shoal rm -f peer >/dev/null
        shoal network rm routed >/dev/null
    done
    ip link del trunk0
    ip netns del lan
}
