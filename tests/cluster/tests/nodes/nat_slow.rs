//! Servers in two homes, connected by a tunnel like Tailscale's.

use std::{env, fs, path::PathBuf};

use cluster_tests::{Server, Servers, wait_for};

use super::{
    add::installed_files,
    nat::{assert_needs_vpn, put_at_home},
};

/// Starts wireguard-go with Tailscale's interface, MTU, routing table and filter. Returns its key.
fn start_tunnel(server: &Server, number: usize) -> String {
    let home = || PathBuf::from(env::var_os("HOME").unwrap()).join(".cache");
    let cache = env::var_os("XDG_CACHE_HOME").map_or_else(home, PathBuf::from);
    for program in ["wg", "wireguard-go"] {
        let file = fs::File::open(cache.join("shoal-tests/wireguard/usr/bin").join(program));
        let mut copy = server.command("sh");
        copy.args(["-ec", "cat >/usr/bin/$0; chmod 755 /usr/bin/$0", program]);
        copy.stdin(file.expect("wireguard-go: run tests/run.sh --full"));
        assert!(copy.status().unwrap().success());
    }

    let key = server.sh(&format!(
        "wireguard-go tailscale0 >/dev/null 2>&1
        wg genkey >/run/key
        wg set tailscale0 private-key /run/key listen-port 41641
        ip address add 100.100.1.{number}/32 dev tailscale0
        ip link set tailscale0 mtu 1280 up
        ip route add 100.100.1.0/24 dev tailscale0 table 52
        ip rule add priority 5270 table 52
        nft 'add table ip ts
            add chain ip ts input {{ type filter hook input priority 0; }}
            add rule ip ts input iifname lo accept
            add rule ip ts input ip saddr 100.64.0.0/10 iifname != tailscale0 drop
            add chain ip ts forward {{ type filter hook forward priority 0; }}
            add rule ip ts forward iifname tailscale0 accept
            add rule ip ts forward ip saddr 100.64.0.0/10 oifname tailscale0 drop'
        wg pubkey </run/key"
    ));
    key.trim().to_owned()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_vpn_connects_managers_in_two_homes() {
    let servers = Servers::new(3);
    let run = |line: &str| servers.try_sh(&format!("shoal {line}"));
    let (hub, homes) = servers.servers().split_first().unwrap();
    for home in homes {
        put_at_home(home.network(), home.address());
    }
    run("node add --no-check root@node1").success("node add");
    assert_needs_vpn(
        run("node add root@node2 root@node3"),
        "different NAT routers",
    );
    assert_needs_vpn(run("node add --role manager root@node2"), "not a manager");
    assert!(homes.iter().all(|home| installed_files(home).is_empty()));

    // The public server relays between the homes.
    let (hub_key, endpoint) = (start_tunnel(hub, 1), hub.address());
    hub.sh("echo 1 >/proc/sys/net/ipv4/conf/tailscale0/forwarding");
    for (home, number) in homes.iter().zip(2..) {
        let key = start_tunnel(home, number);
        hub.sh(&format!(
            "wg set tailscale0 peer {key} allowed-ips 100.100.1.{number}"
        ));
        home.sh(&format!(
            "wg set tailscale0 peer {hub_key} allowed-ips 100.100.1.0/24 endpoint {endpoint}:41641 \
             persistent-keepalive 5"
        ));
    }

    hub.sh("shoal swarm init --force-new-cluster --advertise-addr tailscale0");
    let added = run("node add --interface tailscale0 root@node1 root@node2 root@node3");
    assert!(added.stderr.contains("18 checks passed."), "{added:?}");
    assert_eq!(added.success("node add").matches("as a manager").count(), 2);
    run("service create --name web --constraint node.hostname==node3 --route web.test:80 shoal/hello")
        .success("service create");
    let visit = format!(
        "router ca >ca.pem; curl -fsS -m 10 --cacert ca.pem --resolve web.test:443:{endpoint} https://web.test/"
    );
    wait_for(
        "HTTPS",
        || run(&visit),
        |page| page.stdout.contains("task: web."),
    );
}
