//! A private registry with its own CA and token authentication.

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::json;

use crate::{Host, wait_for};

const WHY: &str = "the registry's files";
/// The port of a proxy that drops one connection. Must match `registry_front.py`.
const PORT: u16 = 5443;

/// Serves the images that [`crate::Registry`] stored on the same host. The user is `diver`, and the
/// password is `open sesame`.
#[derive(Debug)]
pub struct GuardedRegistry {
    /// `host:port`, the first part of its images' names.
    pub name: String,
    dir: PathBuf,
    children: Vec<Child>,
    /// The directory in which daemons look for this registry's CA certificate.
    trusted: PathBuf,
}

impl GuardedRegistry {
    #[track_caller]
    pub fn start(host: &Host, address: Ipv4Addr) -> Self {
        let name = format!("{address}:{PORT}");
        let dir = PathBuf::from(host.path("guarded"));
        fs::create_dir_all(&dir).expect(WHY);
        certify(&dir, address);
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let config = json!({
            "version": "0.1",
            "log": { "level": "error", "accesslog": { "disabled": true } },
            "storage": { "filesystem": { "rootdirectory": host.path("registry") } },
            "http": {
                "addr": format!("{address}:{}", PORT + 2),
                "tls": { "certificate": path("server.crt"), "key": path("server.key") },
            },
            "auth": { "token": {
                "realm": format!("https://{address}:{}/token", PORT + 1),
                "service": "registry",
                "issuer": "reef",
                "rootcertbundle": path("ca.crt"),
            } },
        });
        // JSON is valid YAML.
        fs::write(dir.join("registry.yml"), config.to_string()).expect(WHY);
        let mut registry = host.in_network("docker-registry");
        registry.args(["serve", &path("registry.yml")]);
        let mut front = host.in_network("python3");
        front.arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/src/registry_front.py"
        ));
        front.arg(address.to_string()).arg(&dir);
        let start = |mut command: Command| {
            let log = fs::File::create(dir.join("log")).expect(WHY);
            command.stdin(Stdio::null()).stdout(Stdio::null());
            command.stderr(log).spawn().expect(WHY)
        };
        let children = [registry, front].map(start).into();
        wait_for(
            "the registry to require authentication",
            || {
                let url = format!("https://{name}/v2/");
                let mut curl = host.in_network("curl");
                curl.args(["-sk", "--max-time", "5", "-w", "%{http_code}", "-o"]);
                let asked = curl.args(["/dev/null", &url]).output().expect("curl");
                String::from_utf8_lossy(&asked.stdout).into_owned()
            },
            |code| code == "401",
        );
        Self {
            trusted: Path::new("/etc/docker/certs.d").join(&name),
            name,
            dir,
            children,
        }
    }

    /// Installs the CA certificate in Docker's certificate directory.
    pub fn trust(&self) {
        fs::create_dir_all(&self.trusted).expect(WHY);
        fs::copy(self.dir.join("ca.crt"), self.trusted.join("ca.crt")).expect(WHY);
    }

    /// Returns the numbers of connections that the proxy has dropped, and of bytes that it has
    /// forwarded.
    pub fn passed(&self) -> (u32, u64) {
        let text = fs::read_to_string(self.dir.join("passed")).expect(WHY);
        let (breaks, bytes) = text.split_once(' ').expect(WHY);
        (breaks.parse().expect(WHY), bytes.parse().expect(WHY))
    }
}

impl Drop for GuardedRegistry {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = fs::remove_dir_all(&self.trusted);
    }
}

/// Creates a CA and a server certificate for `address`.
fn certify(dir: &Path, address: Ipv4Addr) {
    let name = format!("subjectAltName=IP:{address}");
    let made = |more: &[&str]| {
        let mut command = Command::new("openssl");
        command.args(["req", "-x509", "-nodes", "-days", "2"]);
        let made = command.args(more).current_dir(dir).output().expect(WHY);
        assert!(made.status.success(), "{made:?}");
    };
    let key = ["-newkey", "rsa:2048", "-keyout"];
    let authority = ["ca.key", "-out", "ca.crt", "-subj", "/CN=reef authority"];
    made(&[&key[..], &authority].concat());
    let server = ["server.key", "-out", "server.crt", "-subj", "/CN=server"];
    let signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", &name];
    let leaf = ["-addext", "basicConstraints=CA:FALSE"];
    made(&[&key[..], &server, &signed, &leaf].concat());
}
