//! Certificate orders with leader changes, renewals, and DNS providers.

use std::{
    fs,
    process::{Child, Stdio},
};

use cluster_tests::{
    Cluster, Pebble, cache,
    line::{contains_all, load_busybox, shoal},
    wait_for,
};

use crate::routing::acme::{create_secret, create_web, use_ca, wait_https, wait_reason};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_acme_certificate_is_issued_even_if_the_leader_dies_at_any_step() {
    let mut cluster = Cluster::formed(3, 0);
    let mut ca = Pebble::start(cluster.client(), cluster.client_addr());
    ca.add_gate();
    use_ca(cluster.host(0), &ca, "");
    create_web(cluster.host(0), "http://web.test:80");
    // Each row has the request during which the leader is killed, whether the CA receives that
    // request, and the expected number of orders.
    let phases = [
        ("/sign-me-up", true, 1),
        ("/order-plz", false, 1),
        // The order's URL is lost when the leader is killed. Unlike Let's Encrypt, pebble does not
        // return the same order again.
        ("/order-plz", true, 2),
        ("/my-order/", false, 1),
        ("/chalZ/", false, 1),
        ("/chalZ/", true, 1),
        ("/finalize-order/", false, 1),
        ("/finalize-order/", true, 1),
        ("/certZ/", true, 1),
    ];
    let mut expected = (0, 0);
    for (number, (path, forward, orders)) in phases.into_iter().enumerate() {
        let (leader, name) = (cluster.leader(0), format!("phase{number}.example.com"));
        let other = (leader + 1) % 3;
        ca.point(&name, &[cluster.addr(other)]);
        ca.hold(path, forward, || {
            shoal(
                cluster.host(leader),
                &format!("service update -d --route-add {name}:80 web"),
            );
        });
        cluster.host_mut(leader).kill_daemon();
        cluster.wait_new_leader(other, leader);
        cluster.host_mut(leader).start();
        wait_https(&cluster, &ca, &name);
        expected = (expected.0 + orders, expected.1 + 1);
        assert_eq!(ca.orders_and_certificates(), expected, "{path} {forward}");
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_router_renews_an_acme_certificate_before_it_expires() {
    const NAME: &str = "shop.example.com";
    let cluster = Cluster::with_hosts(1, |_, host| host.with_clock());
    cluster.init(0, &["--cert-expiry", "87600h"]);
    let host = cluster.host(0);
    let start = || {
        let ca = Pebble::start(cluster.client(), cluster.client_addr());
        ca.point(NAME, &[cluster.addr(0)]);
        ca
    };
    let mut ca = start();
    use_ca(host, &ca, "");
    create_web(host, &format!("{NAME}:80"));
    wait_https(&cluster, &ca, NAME);

    drop(ca);
    ca = start();
    // Behind the proxy, the new CA has a different directory URL than the old one.
    ca.add_gate();
    use_ca(host, &ca, "");
    wait_https(&cluster, &ca, NAME);

    // pebble's certificates are valid for five years.
    host.set_clock(4 * 365 * 86_400);
    shoal(host, "router update --acme-email admin@example.com");
    let renewals = || host.log().matches("obtained a certificate").count();
    wait_for("the renewal", renewals, |count| *count == 3);
    wait_https(&cluster, &ca, NAME);
    assert_eq!(ca.orders_and_certificates(), (2, 2));
}

struct Knot(Child);

impl Drop for Knot {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn shoal_obtains_a_wildcard_certificate_through_rfc_2136_dns_updates() {
    const KEY: &str = "c2hvYWwtdGVzdC1rZXktZm9yLWR5bmFtaWMtdXBkYXRlcw==";
    let cluster = Cluster::formed(1, 0);
    let (host, addr) = (cluster.host(0), cluster.client_addr());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    let zone = format!(
        "@ 60 SOA ns admin 1 60 60 60 60\n@ 60 NS ns\nns 60 A {addr}\n_acme-challenge 60 CNAME proof\n"
    );
    fs::write(format!("{path}/example.com.zone"), zone).unwrap();
    let config = format!(
        "server:\n  rundir: {path}\n  listen: {addr}@53\ndatabase:\n  storage: {path}\n\
         key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
         acl:\n  - id: acme\n    key: acme\n    action: update\n\
         zone:\n  - domain: example.com\n    storage: {path}\n    acl: acme\n"
    );
    fs::write(format!("{path}/knot.conf"), config).unwrap();
    let mut knot = cluster
        .client()
        .command(cache().unwrap().join("knot/usr/sbin/knotd"));
    knot.args(["-c", &format!("{path}/knot.conf")])
        .stdin(Stdio::null());
    let _knot = Knot(knot.spawn().unwrap());

    let ca = Pebble::start_with(cluster.client(), addr, false, 53);
    use_ca(host, &ca, "");
    create_web(host, "*.example.com:80");
    wait_reason(host, "needs a DNS provider");
    let provider = format!("--acme-dns rfc2136,server={addr},key=acme,secret");
    create_secret(host, "wrong", "d3Jvbmc=");
    use_ca(host, &ca, &format!("{provider}=wrong"));
    wait_reason(host, "check the TSIG key");
    create_secret(host, "right", KEY);
    use_ca(host, &ca, &format!("{provider}=right"));
    wait_https(&cluster, &ca, "any.example.com");
    assert_eq!(ca.orders_and_certificates(), (1, 1));
    // Each accepted update increments the serial: one adds the record, and one removes it.
    let zone = || fs::read_to_string(format!("{path}/example.com.zone")).unwrap();
    wait_for("the record's removal", zone, |zone| {
        zone.contains(" 3 60 60 60 60") && !zone.contains("TXT")
    });
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn shoal_obtains_a_wildcard_certificate_through_a_custom_dns_provider() {
    let cluster = Cluster::formed(1, 0);
    let (host, addr) = (cluster.host(0), cluster.client_addr());
    let ca = Pebble::start(cluster.client(), addr);
    load_busybox(host);
    let context = host.path("dns");
    fs::create_dir(&context).unwrap();
    let script = format!(
        r#"[ "$(cat /run/secrets/acme-dns)" = right ] || {{ echo wrong token; exit 1; }}
case $1 in present) action=set-txt ;; cleanup) action=clear-txt ;; esac
wget -qO- --post-data "{{\"host\":\"$2\",\"value\":\"$3\"}}" "http://{addr}:8055/$action"
"#
    );
    fs::write(format!("{context}/edit"), script).unwrap();
    let dockerfile = "FROM busybox:1\nCOPY edit /\nENTRYPOINT [\"sh\", \"/edit\"]\n";
    fs::write(format!("{context}/Dockerfile"), dockerfile).unwrap();
    shoal(host, &format!("build -t dns:1 {context}"));

    create_secret(host, "token", "wrong");
    use_ca(host, &ca, "--acme-dns job,image=dns:1,secret=token");
    create_web(host, "*.example.com:80");
    let reasons = wait_reason(host, "the DNS job failed");
    let command = reasons
        .split('"')
        .find_map(|part| part.strip_prefix("shoal service logs "));
    let logs = || {
        host.try_shoal(&["service", "logs", command.unwrap()])
            .stdout
    };
    contains_all(
        &wait_for("the job's log", logs, |logs| !logs.is_empty()),
        &["wrong token"],
    );

    fs::write(host.path("token"), "right").unwrap();
    shoal(host, &format!("secret update token {}", host.path("token")));
    wait_https(&cluster, &ca, "any.example.com");
    assert_eq!(ca.orders_and_certificates(), (1, 1));
    assert_eq!(shoal(host, "service ls --format {{.Name}}"), "web\n");
}
