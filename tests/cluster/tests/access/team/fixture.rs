//! A provider, and curl in the place of a browser.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use cluster_tests::{Host, Network, line::shoal, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) const HOST: &str = "shoal.apps.localhost";

/// Ends its process when it is dropped.
pub(super) struct Running(pub(super) Child);

impl Running {
    pub(super) fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Returns the first line that has one of `texts`, or else the whole output.
    pub(super) fn until(&mut self, texts: &[&str]) -> String {
        let mut all = String::new();
        for line in BufReader::new(self.0.stdout.as_mut().unwrap())
            .lines()
            .map(Result::unwrap)
        {
            if texts.iter().any(|text| line.contains(text)) {
                return line;
            }
            all += &line;
        }
        all
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) struct Provider {
    pub(super) issuer: String,
    pub(super) dir: TempDir,
    _process: Running,
}

impl Provider {
    pub(super) fn start(network: &Network, address: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/provider.py");
        let mut process = Running::start(
            network
                .command("/usr/bin/python3")
                .args([script, address])
                .current_dir(dir.path()),
        );
        Self {
            issuer: process.until(&["http"]),
            dir,
            _process: process,
        }
    }

    /// Returns the command that makes this the cluster's provider.
    pub(super) fn command(&self) -> String {
        let ca = if self.issuer.starts_with("https") {
            format!("--ca {}/tls.pem", self.dir.path().display())
        } else {
            String::new()
        };
        format!(
            "echo client-secret | shoal team provider {} --client-id shoal {ca}",
            self.issuer
        )
    }

    pub(super) fn vouch(&self, claims: &Value) {
        fs::write(self.dir.path().join("claims.json"), claims.to_string()).unwrap();
    }
}

/// Returns one server that has the page and a provider.
pub(super) fn server() -> (Host, Provider) {
    let mut host = Host::local();
    let provider = Provider::start(host.network(), "127.0.0.1");
    shoal(&host, &format!("team enable {HOST}"));
    host.operate(&provider.command(), &[]);
    (host, provider)
}

#[track_caller]
pub(super) fn between<'a>(text: &'a str, before: &str, end: char) -> &'a str {
    let (_, rest) = text
        .split_once(before)
        .unwrap_or_else(|| panic!("no {before} in {text}"));
    rest.split(end).next().unwrap()
}

pub(super) struct Visitor {
    namespace: String,
    host: &'static str,
    /// The address of the router.
    pub(super) via: String,
    pub(super) dir: TempDir,
    pub(super) key: String,
}

impl Visitor {
    pub(super) fn at(network: &Network, host: &'static str, via: impl ToString) -> Self {
        Self {
            namespace: network.name().to_owned(),
            host,
            via: via.to_string(),
            dir: tempfile::tempdir().unwrap(),
            key: String::new(),
        }
    }

    pub(super) fn new(host: &Host) -> Self {
        Self::at(host.network(), HOST, "127.0.0.1")
    }

    #[track_caller]
    pub(super) fn signed_in(mut self, provider: &Provider, address: &str) -> Self {
        // After an election, the new leader gets a code that the old one has already used.
        let response = wait_for(
            "a sign-in",
            || self.sign_in(provider, &json!({"email": address})),
            |response| !response.contains("sign in again"),
        );
        assert!(!self.key.is_empty(), "{response}");
        self
    }

    /// `path` is relative to the page, or a whole URL.
    pub(super) fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new("ip");
        curl.args([
            "netns",
            "exec",
            &self.namespace,
            "curl",
            "-sikN",
            "--noproxy",
            "*",
            "--max-time",
            "120",
            "-b",
            "jar",
            "-c",
            "jar",
        ])
        .current_dir(self.dir.path())
        .args([
            "--connect-to",
            &format!("{}:443:{}:443", self.host, self.via),
        ])
        .arg(if path.starts_with("http") {
            path.to_owned()
        } else {
            format!("https://{}/ui/{path}", self.host)
        });
        curl
    }

    pub(super) fn get(&self, path: &str, arguments: &[&str]) -> String {
        String::from_utf8(self.curl(path).args(arguments).output().unwrap().stdout).unwrap()
    }

    pub(super) fn post(&self, path: &str, form: &str) -> String {
        self.get(
            path,
            &[
                "-H",
                &format!("Origin: https://{}", self.host),
                "--data-raw",
                &format!("{form}&key={}", self.key),
            ],
        )
    }

    pub(super) fn sign_in(&mut self, provider: &Provider, claims: &Value) -> String {
        provider.vouch(claims);
        let response = self.get("login", &["-L"]);
        self.keep_key(response)
    }

    pub(super) fn paste(&mut self, token: &str) -> String {
        let response = self.post("sign-in", &format!("token={}", token.trim()));
        self.keep_key(response)
    }

    fn keep_key(&mut self, response: String) -> String {
        self.key = response
            .split_once("#key=")
            .map(|(_, rest)| rest[..40].to_owned())
            .unwrap_or_default();
        response
    }

    pub(super) fn stream(&self, view: &str) -> Running {
        let separator = if view.contains('?') { '&' } else { '?' };
        Running::start(&mut self.curl(&format!("stream/{view}{separator}key={}", self.key)))
    }

    /// Returns the first rendering of a view.
    pub(super) fn view(&self, view: &str) -> String {
        self.stream(view).until(&["data: [", "signed-out"])
    }

    /// Confirms the plan in the `reply` to `form`, and returns the view of the ended operation.
    #[track_caller]
    pub(super) fn confirm(&self, form: &str, reply: &str) -> String {
        let plan = between(reply, "name=\"plan\" value=\"", '"');
        let started = self.post("action", &format!("{form}&plan={plan}"));
        let view = between(&started, "data-next href=\"", '"').replace("&amp;", "&");
        wait_for(
            "the operation",
            || self.view(&view),
            |page| !page.contains("This continues if you close"),
        )
    }

    /// Plans and confirms a job, which must succeed. Returns all that the browser has received.
    #[track_caller]
    pub(super) fn perform(&self, form: &str) -> String {
        let reply = self.post("action", form);
        let result = self.confirm(form, &reply);
        assert!(result.contains(">Done.<"), "{form}: {result}");
        reply + &result
    }
}
