//! The client's connection to its helper on the Docker host.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Write as _},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use shoal_project::text::{printable, shell::quote};
use tokio::{
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::{
        Mutex,
        mpsc::{UnboundedReceiver, unbounded_channel},
    },
};

use super::{
    HELPER, MigrateArgs,
    protocol::{Reply, Request},
};
use crate::{
    error::{CliError, Result},
    node::add::program::Program,
    output,
    remote::{address::SshAddress, ssh::Ssh},
};

/// Unlike `/tmp`, only root can write here, and it is not mounted `noexec`.
const UPLOAD: &str = "/usr/local/lib/shoal-migrate";
const HEARTBEAT: Duration = Duration::from_secs(2);

pub(super) struct Host {
    requests: mpsc::Sender<String>,
    replies: Mutex<UnboundedReceiver<Reply>>,
    ssh: Ssh,
    sudo: &'static str,
    /// The shell command that starts the helper.
    helper: String,
    pub(super) socket: String,
    /// The other nodes of the Swarm, by their IDs.
    pub(super) others: BTreeMap<String, Self>,
}

impl Host {
    pub(super) async fn connect(address: SshAddress, args: &MigrateArgs) -> Result<Self> {
        let socket = address
            .socket
            .as_deref()
            .unwrap_or("/var/run/docker.sock")
            .to_owned();
        let ssh = Ssh::new(address);
        let facts = run(&ssh, "log in", "id -u; uname -m", b"").await?;
        let [user, machine] = facts.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(CliError::message(
                "the login shell must print nothing in non-interactive sessions",
            ));
        };
        let sudo = if user == "0" { "" } else { "sudo -n " };
        let action = "become root. Log in as root, or as a user whose sudo needs no password";
        let line = format!("{sudo}sh -c 'mkdir -p {UPLOAD} && ls {UPLOAD}'");
        let present = run(&ssh, action, &line, b"").await?;

        let program =
            Program::get(args.binary.as_deref(), args.release.as_deref(), machine).await?;
        let name = format!("shoal-{}", &program.digest.hex()[..16]);
        if !present.lines().any(|line| line == name) {
            let (host, size) = (&ssh.address().host, program.bytes.len());
            output::note(format!(
                "Uploading a helper to {host} ({} MB)",
                size.div_ceil(1_000_000)
            ));
            let line = format!(
                "{sudo}sh -c 'cd {UPLOAD} && rm -f part* && cat >part$$ && [ $(wc -c <part$$) = {size} ] && chmod 700 part$$ && sync part$$ && mv part$$ {name}'"
            );
            run(&ssh, "upload the helper", &line, &program.bytes).await?;
        }

        let helper = format!("{sudo}{UPLOAD}/{name} {HELPER}");
        let command = ssh.command(&format!("{helper} serve {}", quote(&socket)));
        let (requests, replies) = converse(command).map_err(CliError::file("ssh"))?;
        Ok(Self {
            requests,
            replies: Mutex::new(replies),
            ssh,
            sudo,
            helper,
            socket,
            others: BTreeMap::new(),
        })
    }

    /// Returns the connection to the Swarm node with this ID. Any other ID means this host.
    pub(super) fn on(&self, node: &str) -> &Self {
        self.others.get(node).unwrap_or(self)
    }

    pub(super) fn address(&self) -> &SshAddress {
        self.ssh.address()
    }

    pub(super) fn name(&self) -> &str {
        &self.ssh.address().host
    }

    pub(super) async fn ask(&self, request: &Request) -> Result<Value> {
        let mut replies = self.replies.lock().await;
        // The reply reports a closed connection.
        let _ = self.requests.send(json!(request).to_string());
        let reply = replies
            .recv()
            .await
            .unwrap_or_else(|| Err("the connection was lost".to_owned()));
        reply.map_err(|error| {
            CliError::message(format!("{}: {}", self.name(), printable::lines(&error)))
        })
    }

    /// Starts another helper, for a stream of data.
    pub(super) fn stream(&self, words: [&str; 3]) -> Result<(Child, ChildStdin, ChildStdout)> {
        let line = format!("{} {}", self.helper, words.map(quote).join(" "));
        let mut child = self
            .ssh
            .command(&line)
            .spawn()
            .map_err(CliError::file("ssh"))?;
        let (input, output) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .expect("both are piped");
        Ok((child, input, output))
    }

    pub(super) async fn remove_helper(&self) {
        for host in self.others.values().chain([self]) {
            // A leftover only takes space.
            let _ = host
                .ssh
                .run(&format!("{}rm -rf {UPLOAD}", host.sudo), b"")
                .await;
        }
    }
}

/// Waits for a helper of [`Host::stream`], and returns its error.
pub(super) async fn ended(child: Child) -> Result {
    let output = child
        .wait_with_output()
        .await
        .map_err(CliError::file("ssh"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(CliError::message(reason(&output.stderr)))
}

fn reason(stderr: &[u8]) -> String {
    match String::from_utf8_lossy(stderr).trim() {
        "" => "the connection was lost".to_owned(),
        text => printable::lines(text).into_owned(),
    }
}

async fn run(ssh: &Ssh, action: &str, line: &str, input: &[u8]) -> Result<String> {
    let output = ssh.run(line, input).await?;
    if !output.status.success() {
        let (host, reason) = (&ssh.address().host, reason(&output.stderr));
        return Err(CliError::message(format!(
            "{host}: failed to {action}\n  {reason}"
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Uses threads, because the heartbeat must continue while a prompt blocks the runtime.
fn converse(command: Command) -> io::Result<(mpsc::Sender<String>, UnboundedReceiver<Reply>)> {
    let mut child = command.into_std().spawn()?;
    let (mut input, output) = child
        .stdin
        .take()
        .zip(child.stdout.take())
        .expect("both are piped");

    let (requests, pending) = mpsc::channel::<String>();
    thread::spawn(move || {
        loop {
            let line = pending.recv_timeout(HEARTBEAT);
            if line == Err(RecvTimeoutError::Disconnected)
                || writeln!(input, "{}", line.unwrap_or_default()).is_err()
            {
                return;
            }
        }
    });

    let (sender, replies) = unbounded_channel::<Reply>();
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(io::Result::ok) {
            let reply = serde_json::from_str(&line);
            let _ =
                sender.send(reply.unwrap_or_else(|_| Err("the reply is incomplete".to_owned())));
        }
        if let Ok(ended) = child.wait_with_output() {
            let _ = sender.send(Err(reason(&ended.stderr)));
        }
    });
    Ok((requests, replies))
}
