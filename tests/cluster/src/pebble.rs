//! Debian's `pebble`, an ACME CA for tests, with a DNS server whose records the test sets.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Network, command::run, network::inside, wait_for};

const CA_PORT: u16 = 14000;
const GATE_PORT: u16 = 14001;

/// A CA and its DNS server. The network namespace must have no route to the internet. Dropping it ends both.
#[derive(Debug)]
pub struct Pebble {
    netns: String,
    addr: Ipv4Addr,
    /// The port of the directory that [`Self::flags`] names.
    port: u16,
    resolver: String,
    dir: TempDir,
    children: Vec<Child>,
}

impl Pebble {
    /// The credentials that [`Self::start_with`] can require.
    pub const EAB_KEY_ID: &str = "test-account";
    pub const EAB_KEY: &str = "c2hvYWwtdGVzdC1rZXktZm9yLWV4dGVybmFsLWFjY291bnRz";

    /// Starts the CA in `network`, which has the address `addr`. No name resolves until [`Self::point`] is called.
    #[track_caller]
    pub fn start(network: &Network, addr: Ipv4Addr) -> Self {
        Self::start_with(network, addr, false, 8053)
    }

    /// Like [`Self::start`]. The CA requires EAB if `eab` is set, and queries the DNS server at `dns_port` of `addr`.
    #[track_caller]
    pub fn start_with(network: &Network, addr: Ipv4Addr, eab: bool, dns_port: u16) -> Self {
        Self::launch(network, addr, eab, dns_port, None)
    }

    /// Like [`Self::start`], with certificates that expire after `seconds`.
    #[track_caller]
    pub fn with_lifetime(network: &Network, addr: Ipv4Addr, seconds: u32) -> Self {
        Self::launch(network, addr, false, 8053, Some(seconds))
    }

    #[track_caller]
    fn launch(
        network: &Network,
        addr: Ipv4Addr,
        eab: bool,
        dns_port: u16,
        lifetime: Option<u32>,
    ) -> Self {
        let mut pebble = Self {
            netns: network.name().to_owned(),
            addr,
            port: CA_PORT,
            resolver: format!("{addr}:{dns_port}"),
            dir: tempfile::tempdir().expect("create a directory"),
            children: Vec::new(),
        };
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=pebble \
             -addext subjectAltName=IP:{addr} -addext basicConstraints=CA:FALSE -keyout tls.key -out tls.pem"
        );
        run(pebble.command("openssl").args(request.split_whitespace())).success("openssl");
        let config = json!({ "pebble": {
            "listenAddress": format!("{addr}:{CA_PORT}"),
            "managementListenAddress": format!("{addr}:15000"),
            "certificate": "tls.pem",
            "privateKey": "tls.key",
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": lifetime,
            "externalAccountBindingRequired": eab,
            "externalAccountMACKeys": { Self::EAB_KEY_ID: Self::EAB_KEY },
        }});
        fs::write(pebble.path("config.json"), config.to_string()).expect("write the configuration");

        let mut dns = pebble.command("pebble-challtestsrv");
        dns.args([
            "-defaultIPv4=",
            "-defaultIPv6=",
            "-http01=",
            "-https01=",
            "-tlsalpn01=",
        ]);
        dns.args([
            format!("-dns01={addr}:8053"),
            format!("-management={addr}:8055"),
        ]);
        pebble.spawn(&mut dns, "dns.log");
        let mut ca = pebble.command("pebble");
        ca.args(["-config", "config.json", "-dnsserver", &pebble.resolver]);
        // Without these variables, pebble adds random delays and errors.
        ca.env("PEBBLE_VA_NOSLEEP", "1");
        ca.envs([("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        pebble.spawn(&mut ca, "ca.log");

        pebble.fetch(&["-o", "root.pem", &format!("https://{addr}:15000/roots/0")]);
        pebble.fetch(&[&pebble.directory()]);
        pebble
    }

    /// Returns the flags of `shoal router update` that select this CA and its DNS server.
    pub fn flags(&self) -> Vec<String> {
        vec![
            format!("--acme-directory={}", self.directory()),
            format!("--acme-root={}", self.path("tls.pem")),
            format!("--acme-resolver={}", self.resolver),
        ]
    }

    /// Returns the path of the root that signs the issued certificates, for curl's `--cacert`.
    pub fn root(&self) -> String {
        self.path("root.pem")
    }

    /// Replaces the A records of `host`.
    #[track_caller]
    pub fn point(&self, host: &str, addresses: &[Ipv4Addr]) {
        self.set_dns("clear-a", &json!({ "host": host }));
        if !addresses.is_empty() {
            self.set_dns("add-a", &json!({ "host": host, "addresses": addresses }));
        }
    }

    /// Calls the management API of `pebble-challtestsrv`.
    #[track_caller]
    pub fn set_dns(&self, action: &str, body: &Value) {
        let url = format!("http://{}:8055/{action}", self.addr);
        self.fetch(&["--data", &body.to_string(), &url]);
    }

    /// Returns the numbers of orders that the CA has created, and of certificates that it has issued.
    pub fn orders_and_certificates(&self) -> (usize, usize) {
        let log = self.read("ca.log");
        let count = |text| log.matches(text).count();
        (count("Added order "), count("Issued certificate serial "))
    }

    /// Puts a proxy in front of the CA, which [`Self::hold`] controls. Call it before [`Self::flags`].
    #[track_caller]
    pub fn add_gate(&mut self) {
        let mut gate = self.command("/usr/bin/python3");
        gate.args(["-c", include_str!("pebble_gate.py"), &self.addr.to_string()]);
        gate.args([GATE_PORT, CA_PORT].map(|port| port.to_string()));
        self.spawn(&mut gate, "gate.log");
        self.port = GATE_PORT;
        self.fetch(&[&self.directory()]);
    }

    /// Runs `action`, then waits for the next request whose path starts with `prefix`, and
    /// withholds its response. The CA receives the request only if `forward` is set.
    #[track_caller]
    pub fn hold(&self, prefix: &str, forward: bool, action: impl FnOnce()) {
        let rule = json!([prefix, forward]).to_string();
        fs::write(self.path("rule.new"), rule).expect("write the rule");
        fs::rename(self.path("rule.new"), self.path("rule")).expect("install the rule");
        action();
        let take = || fs::remove_file(self.path("held")).is_ok();
        wait_for(&format!("a request for {prefix}"), take, |held| *held);
    }

    fn directory(&self) -> String {
        format!("https://{}:{}/dir", self.addr, self.port)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn command(&self, program: &str) -> Command {
        let mut command = inside(&self.netns, program);
        command.current_dir(self.dir.path());
        command
    }

    #[track_caller]
    fn spawn(&mut self, command: &mut Command, log: &str) {
        let log = File::create(self.path(log)).expect("create a log file");
        command.stdout(log.try_clone().expect("clone the log file"));
        let child = command.stdin(Stdio::null()).stderr(log).spawn();
        self.children.push(child.expect("start nsenter"));
    }

    /// Repeats a request until it succeeds, because the servers start in the background.
    #[track_caller]
    fn fetch(&self, arguments: &[&str]) {
        let request = || {
            let mut curl = self.command("curl");
            curl.args("-sS --fail --noproxy * --max-time 5 --cacert tls.pem".split(' '));
            run(curl.args(arguments))
        };
        wait_for("pebble to respond", request, |output| {
            output.status.success()
        });
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for child in &mut self.children {
            // An error means that the process has already ended.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if std::thread::panicking() {
            eprintln!(
                "pebble's log:\n{}{}",
                self.read("ca.log"),
                self.read("gate.log")
            );
        }
    }
}
