//! Runs the tutorial behind a firewall, and behind nginx acting as a CDN.

use std::{
    fs,
    process::{Child, Stdio},
};

use cluster_tests::{
    Servers, cache,
    line::{contains_all, refused},
    wait_for,
};

use super::{DOMAIN, Laptop};

const READY: &str = "https://shop.example.com  3/3 ready, certificate valid\n";

/// Redirects HTTP to HTTPS, ends TLS, and does not verify the certificates of the servers.
struct Cdn(Child);

impl Cdn {
    /// Starts nginx at the laptop's address. It connects to the servers with `scheme` and `port`.
    fn start(laptop: &Laptop, scheme: &str, port: u16) -> Self {
        let home = laptop.servers.home().display();
        let addresses = laptop.addresses();
        let servers: Vec<String> = addresses
            .iter()
            .map(|ip| format!("server {ip}:{port};"))
            .collect();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {home}/cdn-temp;"));
        let (servers, paths) = (servers.concat(), paths.concat());
        let config = format!(
            "daemon off; master_process off; pid {home}/cdn.pid; error_log stderr; events {{}}
            http {{
                access_log off; {paths}
                upstream origin {{ {servers} }}
                server {{ listen 80; return 301 https://$host$request_uri; }}
                server {{
                    listen 443 ssl;
                    ssl_certificate {home}/cdn.crt; ssl_certificate_key {home}/cdn.key;
                    location / {{
                        proxy_pass {scheme}://origin;
                        proxy_ssl_server_name on; proxy_ssl_name $host;
                        proxy_set_header Host $host; proxy_set_header X-Forwarded-Proto https;
                    }}
                }}
            }}"
        );
        let file = format!("{home}/cdn.conf");
        fs::write(&file, config).unwrap();

        let mut nginx = laptop
            .servers
            .laptop()
            .command(cache().unwrap().join("nginx/usr/sbin/nginx"));
        nginx
            .args(["-e", "stderr", "-c", &file])
            .stdin(Stdio::null());
        let cdn = Self(nginx.spawn().unwrap());
        laptop
            .servers
            .laptop()
            .wait_routed(Servers::laptop_address(), &[&format!("http://{DOMAIN}/")]);
        cdn
    }
}

impl Drop for Cdn {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Follows the tutorial up to its first deployment.
fn prepare() -> Laptop {
    let mut laptop = Laptop::new();
    laptop.follow("install Shoal", &[]);
    laptop.provide_ca_and_images();
    laptop.follow("write the application", &[]);
    laptop.follow("write the Compose file", &[]);
    laptop
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_tutorial_application_works_behind_an_https_only_cdn() {
    let mut laptop = prepare();
    let trust_cdn = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
        -subj /CN=cdn -addext subjectAltName=DNS:$DOMAIN -keyout ../cdn.key -out ../cdn.crt
        cat ../cdn.crt >>$CURL_CA_BUNDLE";
    laptop.try_run(trust_cdn).success("openssl");
    laptop.point(DOMAIN, &[Servers::laptop_address()]);

    let cdn = Cdn::start(&laptop, "https", 443);
    laptop.follow("build, deploy", &[READY, "Hello, visitor"]);
    assert_eq!(laptop.pebble.orders_and_certificates().1, 1);

    // A CDN that connects by HTTP is redirected for ever, until the routers trust it.
    drop(cdn);
    let _cdn = Cdn::start(&laptop, "http", 80);
    let deploy = || laptop.try_run("shoal deploy --quiet");
    refused(&deploy(), "redirects this URL to itself");
    let trust = format!("--trusted-proxy={}", Servers::laptop_address());
    laptop.servers.shoal(&["router", "update", &trust]);
    wait_for("a working URL", deploy, |output| output.status.success());
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn redeploying_obtains_a_certificate_after_the_firewall_is_opened() {
    let mut laptop = prepare();
    // Block only the CA on the laptop. The leader's reachability check passes throughout, so
    // opening the firewall does not by itself trigger a new certificate order.
    let rule = format!(
        "chain input {{ type filter hook input priority 0; \
         ip saddr {} tcp dport {{ 80, 443 }} reject with tcp reset; }}",
        Servers::laptop_address()
    );
    for server in laptop.servers.servers() {
        server.sh(&format!("nft 'table inet test {{ {rule}; }}'"));
    }
    let failed = laptop.try_run("shoal deploy --yes");
    refused(&failed, "Open 443/tcp and 80/tcp");
    contains_all(&failed.stderr, &["shoal router update"]);

    for server in laptop.servers.servers() {
        server.sh("nft delete table inet test");
    }
    laptop.follow("build, deploy", &[READY, "Hello, visitor"]);
}
