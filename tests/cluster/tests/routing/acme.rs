//! Certificates of routes: from pebble, and from secrets.

use std::{fs, net::Ipv4Addr, process::Command};

use cluster_tests::{
    Cluster, Host, Pebble,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

const SHOP: &str = "shop.example.com";

/// Selects `ca`, with further `flags` of `router update`.
#[track_caller]
pub(crate) fn use_ca(host: &Host, ca: &Pebble, flags: &str) {
    shoal(
        host,
        format!("router update {} {flags}", ca.flags().join(" ")).trim_end(),
    );
}

#[track_caller]
pub(crate) fn create_web(host: &Host, route: &str) {
    shoal(
        host,
        &format!("service create -d --stop-grace-period 0s --name web --route {route} shoal/hello"),
    );
}

#[track_caller]
pub(crate) fn create_secret(host: &Host, name: &str, data: &str) {
    fs::write(host.path(name), data).unwrap();
    shoal(host, &format!("secret create {name} {}", host.path(name)));
}

/// Waits until `route ls` gives a reason that contains `text`, and returns all reasons.
#[track_caller]
pub(crate) fn wait_reason(host: &Host, text: &str) -> String {
    let reasons = || shoal(host, "route ls --format {{.Reasons}}");
    wait_for(text, reasons, |reasons| reasons.contains(text))
}

/// Waits until every node serves `name` with a certificate from `ca`.
#[track_caller]
pub(crate) fn wait_https(cluster: &Cluster, ca: &Pebble, name: &str) {
    let request = ["--cacert", &ca.root(), &format!("https://{name}/")];
    for i in 0..cluster.len() {
        cluster.client().wait_routed(cluster.addr(i), &request);
    }
}

#[test]
fn all_nodes_get_an_acme_certificate_once_the_domain_resolves_correctly() {
    let cluster = Cluster::formed(1, 1);
    let manager = cluster.host(0);
    let ca = Pebble::start_with(cluster.client(), cluster.client_addr(), true, 8053);
    use_ca(manager, &ca, "--acme-email admin@example.com");
    create_web(manager, &format!("{SHOP}:80"));
    let reasons = wait_reason(manager, "shop.example.com does not resolve");
    contains_all(&reasons, &[&cluster.addr(1).to_string()]);

    // `router update` ends the pause between two checks.
    ca.point(SHOP, &[cluster.client_addr()]);
    shoal(manager, "router update");
    wait_reason(manager, "externalAccountRequired");
    assert_eq!(ca.orders_and_certificates(), (0, 0));
    create_secret(manager, "eab", Pebble::EAB_KEY);
    use_ca(
        manager,
        &ca,
        &format!(
            "--acme-eab-key-id {} --acme-eab-secret eab",
            Pebble::EAB_KEY_ID
        ),
    );
    refused(&try_shoal(manager, "secret rm eab"), "ACME settings");
    let reasons = wait_reason(manager, &format!("points to {}", cluster.client_addr()));
    contains_all(
        &reasons,
        &[
            "port 80 is unreachable",
            "in the last order, the CA reports",
        ],
    );

    ca.point(SHOP, &[cluster.addr(1)]);
    wait_https(&cluster, &ca, SHOP);
    shoal(manager, "service rm web");
    create_web(manager, &format!("{SHOP}:80"));
    wait_https(&cluster, &ca, SHOP);
    assert_eq!(ca.orders_and_certificates(), (2, 1));

    let visible = [
        manager.log(),
        cluster.host(1).log(),
        shoal(manager, "router inspect"),
    ]
    .concat();
    assert!(!visible.contains("PRIVATE KEY") && !visible.contains(Pebble::EAB_KEY));
}

#[test]
fn the_acme_challenge_uses_port_443_if_port_80_is_closed() {
    let cluster = Cluster::formed(1, 0);
    let host = cluster.host(0);
    let nft = |rules| {
        let status = host.in_network("nft").arg(rules).status();
        assert!(status.unwrap().success());
    };
    nft(
        "add table inet closed; add chain inet closed input { type filter hook input priority 0; }; \
         add rule inet closed input iifname { eth0, lo } tcp dport 80 reject with tcp reset",
    );
    let ca = Pebble::start(cluster.client(), cluster.client_addr());
    ca.point(SHOP, &[cluster.addr(0)]);
    use_ca(host, &ca, "");
    create_web(host, &format!("{SHOP}:80"));
    wait_https(&cluster, &ca, SHOP);
    assert_eq!(ca.orders_and_certificates(), (1, 1));
    nft("delete table inet closed");
}

#[test]
fn a_route_can_serve_a_custom_certificate_from_a_secret() {
    let host = Host::local();
    // Returns the paths of a new certificate, and of a file with the certificate and its key.
    let create = |file: &str, name: &str| {
        let (certificate, both) = (host.path(&format!("{file}.crt")), host.path(file));
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={file} \
             -addext subjectAltName=DNS:{name} -keyout {both} -out {certificate}"
        );
        let created = Command::new("openssl")
            .args(request.split_whitespace())
            .output();
        assert!(created.unwrap().status.success());
        let parts = [&certificate, &both].map(|path| fs::read_to_string(path).unwrap());
        fs::write(&both, parts.concat()).unwrap();
        (certificate, both)
    };
    let (first, second) = (create("first", "*.example.com"), create("second", SHOP));
    shoal(&host, &format!("secret create tls {}", first.1));
    let wrong_host = "service create -d --route example.org:80,cert=tls shoal/hello";
    refused(
        &try_shoal(&host, wrong_host),
        "valid for [*.example.com], not for example.org",
    );
    create_web(&host, &format!("{SHOP}:80,cert=tls,share=api"));
    let wait_served = |root: &str| {
        let request = ["--cacert", root, "https://shop.example.com/"];
        host.network().wait_routed(Ipv4Addr::LOCALHOST, &request);
    };
    wait_served(&first.0);

    let without_key = try_shoal(&host, &format!("secret update tls {}", second.0));
    refused(&without_key, "no unencrypted PEM private key");
    shoal(&host, &format!("secret update tls {}", second.1));
    wait_served(&second.0);

    // Another route of the host uses the same certificate.
    shoal(
        &host,
        &format!("service create -d --name api --route {SHOP}/api:80 shoal/hello"),
    );
    let states = || shoal(&host, "route ls --format {{.Status}}");
    cluster_tests::wait_for("both routes", states, |states| states == "ready\nready\n");

    let set = |service: &str, path: &str, secret: &str| {
        try_shoal(
            &host,
            &format!("service update -d --route-add {SHOP}{path}:80,cert={secret} {service}"),
        )
    };
    shoal(&host, &format!("secret create next {}", first.1));
    refused(&set("api", "/api", "next"), "a host has one certificate");
    for (service, path, secret) in [
        ("api", "/api", "tls"),
        ("web", "", "next"),
        ("api", "/api", "next"),
    ] {
        set(service, path, secret).success("service update");
    }
    wait_served(&first.0);
}
