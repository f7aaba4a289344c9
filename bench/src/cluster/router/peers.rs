//! Configures and runs nginx, HAProxy, Caddy and Traefik: one thread, no access log, and persistent backend connections.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use super::{BACKEND_PORT, HTTP_HOST, HTTPS_HOST, LARGE_PATH, LOAD_CPU};
use crate::{cluster::hub::within, deadline::Deadline, swarm::daemon::Tools};

pub(super) const NAMES: [&str; 4] = ["nginx", "haproxy", "caddy", "traefik"];

/// Starts programs with their files in one directory.
#[derive(Debug)]
pub(super) struct Launcher<'a> {
    pub(super) tools: &'a Tools,
    pub(super) dir: PathBuf,
}

/// A server that is killed when this value is dropped.
#[derive(Debug)]
pub(super) struct Server(pub(super) Child);

impl Server {
    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("bench: failed to stop a server: {error}");
        }
    }
}

impl Launcher<'_> {
    /// Returns a command that runs `program` on one CPU, in the network namespace of the process `namespace`.
    pub(super) fn command(&self, program: &str, namespace: u32, cpu: usize) -> Result<Command> {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "nsenter"])
            .arg(format!("--net=/proc/{namespace}/ns/net"))
            .args(["taskset", "--cpu-list", &cpu.to_string()])
            .arg(self.tools.find(program)?)
            .envs(self.tools.environment())
            .envs(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, &self.dir)))
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        Ok(command)
    }

    /// Returns the command that requests `url` from a loopback port of the process `namespace`.
    pub(super) fn h2load(
        &self,
        namespace: u32,
        port: u16,
        url: &str,
        requests: u32,
    ) -> Result<Command> {
        let mut command = self.command("h2load", namespace, LOAD_CPU)?;
        command
            .args(["--groups=X25519", "--tls13-ciphers=TLS_AES_128_GCM_SHA256"])
            .args(["--connection-inactivity-timeout=120", url])
            .arg(format!("--connect-to=127.0.0.1:{port}"))
            .arg(format!("--requests={requests}"));
        Ok(command)
    }

    /// Creates a self-signed P-256 certificate. Returns it and its key as PEM.
    pub(super) fn certificate(&self) -> Result<String> {
        let created = Command::new("openssl")
            .args(["req", "-x509", "-nodes", "-newkey", "ec"])
            .args(["-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=bench"])
            .args(["-addext", &format!("subjectAltName=DNS:{HTTPS_HOST}")])
            .args(["-addext", "basicConstraints=CA:FALSE"])
            .args(["-keyout", "key.pem", "-out", "chain.pem"])
            .current_dir(&self.dir)
            .output()
            .context("start openssl")?;
        let error = String::from_utf8_lossy(&created.stderr);
        ensure!(created.status.success(), "openssl: {error}");
        let read = |name| fs::read_to_string(self.dir.join(name));
        let both = read("chain.pem")? + &read("key.pem")?;
        fs::write(self.dir.join("both.pem"), &both)?;
        Ok(both)
    }

    /// Starts the backend of all proxies, an nginx that answers with 1 KiB, or with 1 MiB at [`LARGE_PATH`].
    pub(super) fn backend(&self, namespace: u32, cpu: usize) -> Result<Server> {
        let body = "x".repeat(1024);
        let large = self.dir.join("large");
        fs::write(&large, body.repeat(1024))?;

        let server = format!(
            "server {{
                 listen {BACKEND_PORT}; sendfile on;
                 location / {{ return 200 {body}; }}
                 location = {LARGE_PATH} {{ alias {}; }}
             }}",
            large.display()
        );
        self.nginx("backend", (namespace, cpu), BACKEND_PORT, &server)
    }

    /// Starts an nginx with the directives `http`, which must listen on `port`.
    pub(super) fn nginx(
        &self,
        name: &str,
        (namespace, cpu): (u32, usize),
        port: u16,
        http: &str,
    ) -> Result<Server> {
        let mut command = self.command("nginx", namespace, cpu)?;
        command.args(["-e", "stderr", "-c"]);
        let config = nginx(&self.dir, name, http);
        self.start(name, command, &config, namespace, port)
    }

    /// Starts the proxy `name`, with HTTP on `port` and HTTPS on the next port.
    pub(super) fn proxy(
        &self,
        name: &str,
        (namespace, cpu): (u32, usize),
        port: u16,
        backend: SocketAddr,
    ) -> Result<Server> {
        let (dir, tls) = (self.dir.display(), port + 1);
        let mut command = self.command(name, namespace, cpu)?;
        let config = match name {
            "nginx" => {
                command.args(["-e", "stderr", "-c"]);
                let http = format!(
                    "upstream app {{ server {backend}; keepalive 128; keepalive_requests 100000000; }}
                     server {{
                         listen {port} reuseport; listen {tls} reuseport ssl http2;
                         ssl_protocols TLSv1.3; ssl_certificate {dir}/chain.pem; ssl_certificate_key {dir}/key.pem;
                         location / {{
                             proxy_pass http://app; proxy_http_version 1.1;
                             proxy_buffers 8 64k; proxy_max_temp_file_size 0;
                             proxy_set_header Connection \"\"; proxy_set_header Host $host;
                             proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
                         }}
                     }}"
                );
                nginx(&self.dir, name, &http)
            }
            "haproxy" => {
                command.args(["-db", "-f"]);
                format!(
                    "global\n nbthread 1\n maxconn 400\n\
                     listen app\n mode http\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n \
                     bind :{port}\n bind :{tls} ssl crt {dir}/both.pem alpn h2,http/1.1\n \
                     option forwardfor\n http-request set-header X-Forwarded-Proto https\n \
                     http-reuse always\n server app {backend}\n"
                )
            }
            "caddy" => {
                command.args(["run", "--adapter", "caddyfile", "--config"]);
                let proxy = format!(
                    "reverse_proxy {backend} {{\ntransport http {{\nkeepalive_idle_conns_per_host 128\n}}\n}}"
                );
                format!(
                    "{{\nadmin off\nauto_https off\nocsp_stapling off\n}}\n\
                     http://{HTTP_HOST}:{port} {{\n{proxy}\n}}\n\
                     https://{HTTPS_HOST}:{tls} {{\ntls chain.pem key.pem\n{proxy}\n}}\n"
                )
            }
            _ => {
                command
                    .arg("--global.checknewversion=false")
                    .arg(format!("--entrypoints.http.address=:{port}"))
                    .arg(format!("--entrypoints.https.address=:{tls}"))
                    .arg("--providers.file.filename");
                traefik(backend)
            }
        };
        self.start(name, command, &config, namespace, tls)
    }

    /// Passes the configuration file as the last argument, and waits until the server listens.
    fn start(
        &self,
        name: &str,
        mut command: Command,
        config: &str,
        namespace: u32,
        port: u16,
    ) -> Result<Server> {
        // Traefik chooses the format by the extension, and the others ignore it.
        let path = self.dir.join(format!("{name}-config.yml"));
        fs::write(&path, config)?;
        let log = path.with_extension("log");
        let output = File::create(&log)?;
        command.arg(path).stdout(output.try_clone()?).stderr(output);
        let server = Server(command.spawn().with_context(|| format!("start {name}"))?);
        let listens = within(namespace, move || {
            let limit = Deadline::after(Duration::from_secs(30));
            while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() && !limit.passed() {
                thread::sleep(Duration::from_millis(20));
            }
            !limit.passed()
        })?;
        let listens = listens.join().map_err(|_| anyhow!("a thread panicked"))??;
        ensure!(
            listens,
            "{name} failed to start: {}",
            fs::read_to_string(log)?
        );
        Ok(server)
    }

    /// Returns the name and version of a proxy.
    pub(super) fn version(&self, name: &str) -> Result<String> {
        let flag = match name {
            "nginx" | "haproxy" => "-v",
            _ => "version",
        };
        let output = Command::new(self.tools.find(name)?)
            .arg(flag)
            .envs(self.tools.environment())
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
        let version = numbers.find(|word| word.contains('.'));
        Ok(format!("{name} {}", version.unwrap_or_default()))
    }
}

/// Runs h2load, checks that all `requests` succeeded, and returns its summary.
pub(super) fn complete(h2load: &mut Command, requests: u32) -> Result<String> {
    let summary = String::from_utf8(h2load.output()?.stdout)?;
    ensure!(
        summary.contains(&format!(" {requests} 2xx")),
        "requests failed: {summary}"
    );
    Ok(summary)
}

fn nginx(dir: &Path, name: &str, http: &str) -> String {
    let dir = dir.display();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {dir}/temporary;"));
    format!(
        "daemon off; master_process off; pid {dir}/{name}.pid; events {{ worker_connections 4096; }}
         http {{ access_log off; keepalive_requests 100000000; {} {http} }}",
        temporary.concat()
    )
}

fn traefik(backend: SocketAddr) -> String {
    let rule = |host| format!("Host(`{host}`)");
    let config = json!({
        "http": {
            "routers": {
                "http": { "rule": rule(HTTP_HOST), "service": "app", "entryPoints": ["http"] },
                "https": { "rule": rule(HTTPS_HOST), "service": "app", "entryPoints": ["https"], "tls": {} },
            },
            "services": { "app": { "loadBalancer": { "servers": [{ "url": format!("http://{backend}") }] } } },
        },
        "tls": { "certificates": [{ "certFile": "chain.pem", "keyFile": "key.pem" }] },
    });
    config.to_string()
}
