//! The tutorial: `shoal node add` and `shoal deploy` take three empty servers to HTTPS. The CA is `pebble`.
//! `shoal recover` then brings the application back after the loss of all three.

mod internet_slow;
mod recover;

use std::{fs, net::Ipv4Addr, process::Stdio};

use cluster_tests::{
    Output, Pebble, Runbook, S3, Server, Servers, Webhook, busybox_tar, debian_tar,
    line::{contains_all, refused},
};
use serde_json::json;

const DOMAIN: &str = "shop.example.com";

/// The command of the stand-in for Docker Hub's PostgreSQL image.
const POSTGRES: &str = r#"
set -e
mkdir -p /var/run/postgresql
chown postgres:postgres "$PGDATA" /var/run/postgresql
chmod 700 "$PGDATA"
as="setpriv --reuid postgres --regid postgres --init-groups"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --auth trust --no-sync
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
exec $as postgres -c listen_addresses='*' -c jit=off -c shared_buffers=16MB
"#;

struct Laptop {
    pebble: Pebble,
    servers: Servers,
    /// The remaining blocks of the tutorial, in reverse order.
    blocks: Vec<String>,
    /// The variables that the reader sets for the bucket and the webhook.
    variables: Vec<(&'static str, String)>,
}

impl Laptop {
    fn new() -> Self {
        let servers = Servers::new(3);
        fs::create_dir(servers.home().join("shop")).unwrap();
        fs::write(servers.home().join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        let page = Runbook::read("docs/tutorial.md").unwrap();
        let mut blocks: Vec<String> = page.scripts().map(str::to_owned).collect();
        blocks.reverse();
        let laptop = Self {
            pebble: Pebble::start(servers.laptop(), Servers::laptop_address()),
            servers,
            blocks,
            variables: Vec::new(),
        };
        laptop.point(DOMAIN, &laptop.addresses());
        laptop
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        self.servers.servers().iter().map(Server::address).collect()
    }

    /// Sets the records of `host`, for the CA and for the laptop. The laptop then knows no other host.
    fn point(&self, host: &str, addresses: &[Ipv4Addr]) {
        let lines: Vec<String> = addresses
            .iter()
            .map(|ip| format!("{ip} {host}\n"))
            .collect();
        fs::write(self.servers.home().join("hosts"), lines.concat()).unwrap();
        self.pebble.point(host, addresses);
    }

    /// Runs a script in the project's directory. The mounts are in the command's own namespace.
    fn try_run(&self, script: &str) -> Output {
        let setup = "mount --bind hosts /etc/hosts
            [ ! -e /etc/resolv.conf ] || mount --bind resolv.conf /etc/resolv.conf
            cd shop";
        let mut shell = self.servers.command("sh");
        shell.args(["-euc", &format!("{setup}\n{script}")]);
        shell.envs([
            ("SERVER1", "node1"),
            ("SERVER2", "node2"),
            ("SERVER3", "node3"),
        ]);
        shell
            .env("DOMAIN", DOMAIN)
            .env("CURL_CA_BUNDLE", self.pebble.root());
        shell.env("RESOLV_MULTI", "on").envs(self.variables.clone());
        let output = shell.stdin(Stdio::null()).output().unwrap();
        Output {
            status: output.status,
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs the next block of the tutorial, whose first line is the comment `title`. Returns all of its output.
    #[track_caller]
    fn follow(&mut self, title: &str, expected: &[&str]) -> String {
        let block = self.blocks.pop().unwrap_or_default();
        assert!(block.starts_with(&format!("# {title}")), "{title}: {block}");
        let output = self.try_run(&block);
        let errors = output.stderr.clone();
        let printed = output.success(&block) + &errors;
        contains_all(&printed, expected);
        printed
    }

    /// Sets up local replacements for Let's Encrypt and Docker Hub.
    fn provide_ca_and_images(&self) {
        let flags = self.pebble.flags();
        let mut update = vec!["router", "update"];
        update.extend(flags.iter().map(String::as_str));
        self.servers.shoal(&update);

        let busybox = busybox_tar(self.servers.home()).unwrap();
        self.servers
            .shoal(&["import", busybox.to_str().unwrap(), "busybox:musl"]);
        let postgres = debian_tar("postgres").unwrap();
        self.servers.shoal(&[
            "import",
            "--change=ENV PGDATA=/var/lib/postgresql/data PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            &format!("--change=CMD {}", json!(["sh", "-c", POSTGRES])),
            postgres.to_str().unwrap(),
            "postgres:15",
        ]);
    }

    /// Follows the sections on backups, alerts and rehearsals. Returns the target of the backups.
    fn protect(&mut self) -> S3 {
        let (network, address) = (self.servers.laptop(), Servers::laptop_address());
        let (s3, webhook) = (
            S3::start(network, address),
            Webhook::start(network).unwrap(),
        );
        self.variables = vec![
            ("BUCKET", s3.target()),
            (
                "WEBHOOK",
                format!("http://{address}:{}/chat", webhook.port()),
            ),
        ];
        self.variables
            .extend(S3::CREDENTIALS.map(|(key, value)| (key, value.to_owned())));

        self.follow("back up to the bucket", &["shop_data"]);
        self.follow("send problems", &["accepted the test message"]);
        webhook.wait("/chat", "text");

        let visits = |text: String| -> u32 {
            let (_, rest) = text.split_once(", visitor ").unwrap();
            rest.lines().next().unwrap().parse().unwrap()
        };
        let before = visits(self.try_run("curl -fsS https://$DOMAIN/").success("curl"));
        let refusal = self.follow(
            "rehearse a destructive",
            &["shop was not changed.", "status 1\nHello"],
        );
        assert!(visits(refusal) > before);
        self.follow(
            "deploy the corrected",
            &["New version on the copy", "Welcome, visitor"],
        );
        self.follow("show the project", &["No problems"]);
        s3
    }

    /// Deploys another project before its DNS records exist, and again afterwards.
    fn deploy_before_dns(&self) {
        let file = "services: {page: {image: shoal/hello, x-routes: [www.example.com:80], deploy: {update_config: {monitor: 100ms}}}}";
        let deploy = || self.try_run(&format!("echo '{file}' | shoal deploy --yes -f - -p www"));
        let failed = deploy();
        refused(&failed, "failed to get a certificate for www.example.com");
        refused(
            &failed,
            "does not resolve on this machine. Create DNS records",
        );
        self.point("www.example.com", &self.addresses());
        let ready = "https://www.example.com  1/1 ready, certificate valid\n";
        contains_all(&deploy().success("shoal deploy"), &[ready]);
    }

    /// Deploys the unchanged project with a fault in DNS or in a firewall.
    fn deploy_with_faults(&self) {
        let deploy = || self.try_run("shoal deploy --quiet");
        self.point(DOMAIN, &[Servers::laptop_address()]);
        refused(&deploy(), "point the DNS records of shop.example.com to");
        self.point(DOMAIN, &self.addresses());

        let server = self.servers.server(1);
        let rule = "chain input { type filter hook input priority 0; tcp dport 443 reject with tcp reset; }";
        server.sh(&format!("nft 'table inet test {{ {rule}; }}'"));
        let closed = format!(
            "port 443 of node2 ({}): connection refused. Open 443/tcp",
            server.address()
        );
        refused(&deploy(), &closed);
        server.sh("nft delete table inet test");
    }
}

#[test]
fn following_the_tutorial_produces_a_working_https_application() {
    let ready = "https://shop.example.com  3/3 ready, certificate valid\n";
    let mut laptop = Laptop::new();
    laptop.follow("install Shoal", &["node3: joined as a manager", "Leader"]);
    laptop.provide_ca_and_images();
    laptop.follow("write the application", &[]);
    laptop.follow("write the Compose file", &[]);
    let planned = "Run pre_start of shop_web";
    laptop.follow("build, deploy", &[planned, ready, "Hello, visitor"]);
    assert_eq!(laptop.pebble.orders_and_certificates(), (1, 1));

    let updated = laptop.follow("change the greeting", &[ready, "Welcome, visitor"]);
    assert!(!updated.contains("Updating service shop_db"), "{updated}");
    laptop.deploy_with_faults();
    laptop.follow(
        "deploy a migration that fails",
        &[
            "shop_web-pre-start-1 failed: ",
            "relation \"visitors\" does not exist",
            "No service was changed.",
            "status 1\nWelcome, visitor",
        ],
    );
    laptop.follow("return to the first version", &[ready, "Hello, visitor"]);

    let _target = laptop.protect();
    let rows = recover::back_up(&laptop);
    laptop.follow("remove the project", &["Removing service shop_web\n"]);
    assert_eq!(laptop.blocks, [""; 0]);
    laptop.deploy_before_dns();

    recover::lose_servers_and_recover(laptop, rows);
}
