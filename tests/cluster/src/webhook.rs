//! Receivers for alerts: a recording HTTP server, and Debian's Alertmanager.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use crate::{Network, cache, wait_for};

/// A request that a [`Webhook`] has received.
#[derive(Debug, Clone)]
pub struct Received {
    /// The request line and the headers.
    pub head: String,
    pub body: String,
}

/// An HTTP server that records requests. It answers paths below `/fail` with 500, and all others with 200.
#[derive(Debug)]
pub struct Webhook {
    port: u16,
    received: Arc<Mutex<Vec<Received>>>,
}

impl Webhook {
    /// Listens on all addresses of `network` until the test ends.
    pub fn start(network: &Network) -> Result<Self> {
        let namespace = File::open(Path::new("/run/netns").join(network.name()))?;
        let bind = thread::spawn(move || -> Result<TcpListener> {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?)
        });
        let listener = bind.join().expect("the thread does not panic")?;
        let port = listener.local_addr()?.port();
        let received = Arc::new(Mutex::new(Vec::new()));
        let shared = received.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The sender may be killed during a request.
                let _ = answer(&stream, &shared);
            }
        });
        Ok(Self { port, received })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the requests for `path` so far.
    pub fn requests(&self, path: &str) -> Vec<Received> {
        let mut all = self.received.lock().expect("no panic").clone();
        all.retain(|request| request.head.split(' ').nth(1) == Some(path));
        all
    }

    /// Waits for a request for `path` whose body contains `text`.
    #[track_caller]
    pub fn wait(&self, path: &str, text: &str) -> Received {
        let matches = |request: &Received| request.body.contains(text);
        let what = format!("a request for {path} with {text:?}");
        let all = wait_for(&what, || self.requests(path), |all| all.iter().any(matches));
        all.into_iter().find(matches).expect("it has arrived")
    }
}

fn answer(mut stream: &TcpStream, received: &Mutex<Vec<Received>>) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let mut lines = head.lines();
    let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    let status = if head.contains(" /fail") { 500 } else { 200 };
    let request = Received { head, body };
    received.lock().expect("no panic").push(request);
    write!(stream, "HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n")
}

/// An Alertmanager that notifies nobody. Dropping it ends the server.
#[derive(Debug)]
pub struct Alertmanager<'a> {
    network: &'a Network,
    server: Child,
}

impl<'a> Alertmanager<'a> {
    pub const PORT: u16 = 9093;

    /// Starts the server in `network`, with its files in `directory`.
    pub fn start(network: &'a Network, directory: &Path) -> Result<Self> {
        let config = directory.join("alertmanager.yml");
        let text = "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n";
        fs::write(&config, text)?;
        let package = cache()?.join("alertmanager");
        let program = package.join("usr/bin/prometheus-alertmanager");
        fs::metadata(&program).context("Alertmanager is missing: run tests/run.sh --prepare")?;
        // Debian's build reads its templates from a fixed path, so it gets a mount namespace of its own.
        let script = r#"mount --bind "$0/usr/share" /usr/share && exec "$@""#;
        let server = network
            .command("unshare")
            .args(["--mount", "sh", "-c", script])
            .args([package, program])
            .arg("--config.file")
            .arg(config)
            .arg("--storage.path")
            .arg(directory.join("alertmanager"))
            .arg(format!("--web.listen-address=:{}", Self::PORT))
            .arg("--cluster.listen-address=")
            .stdin(Stdio::null())
            .stderr(File::create(directory.join("alertmanager.log"))?)
            .spawn()?;
        Ok(Self { network, server })
    }

    /// Returns the firing alerts, or `None` if the server does not answer.
    pub fn alerts(&self) -> Option<Vec<Value>> {
        let url = format!("http://127.0.0.1:{}/api/v2/alerts", Self::PORT);
        serde_json::from_str(&self.network.get(&url).ok()?).ok()
    }
}

impl Drop for Alertmanager<'_> {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
