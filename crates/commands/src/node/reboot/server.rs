//! Finds the SSH login of each node, and restarts its server.

use std::{fs, sync::Arc};

use shoal_api_types::{client::Client, wire::Node};
use shoal_project::text::printable::one_line;

use crate::{
    error::{CliError, Result},
    remote::{DEFAULT, Store, address::SshAddress, dialer::endpoint, ssh::Ssh},
    session::Session,
};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Sets `$sudo` to the prefix that runs a command as root.
const SUDO: &str = "sudo=; [ \"$(id -u)\" = 0 ] || sudo='sudo -n'";
const CHECKS: &str = r#"fail() { echo "$1" >&2; exit 1; }
$sudo true 2>/dev/null || fail 'log in as root, or as a user whose sudo needs no password'
[ -d /run/systemd/system ] || fail 'it does not run systemd. Drain the node, and reboot it yourself'
[ "$(systemctl is-enabled shoal)" = enabled ] ||
    fail 'Shoal would not start at boot. Run "systemctl enable shoal" there'
readlink /proc/self/ns/net"#;

pub(super) struct Server {
    ssh: Arc<Ssh>,
    name: String,
    /// The server's own daemon.
    pub(super) api: Client,
    pub(super) node: Node,
    /// The kernel's boot ID at the login.
    pub(super) boot: String,
}

impl Server {
    /// Logs in, and asks the daemon which of `nodes` it is. An address alone proves nothing: a
    /// private one can belong to another machine in the client's network.
    async fn connect(ssh: Ssh, nodes: &[Node]) -> Result<Self> {
        let ssh = Arc::new(ssh);
        let api = Client::new(endpoint(ssh.clone(), "shoal"));
        let id = api.info().await?.swarm.node_id;
        let Some(node) = nodes.iter().find(|node| node.id == id) else {
            let text = format!("{} is not a node of this swarm", ssh.address());
            return Err(CliError::message(text));
        };

        let mut server = Self {
            ssh,
            name: one_line(&node.description.hostname).into_owned(),
            api,
            node: node.clone(),
            boot: String::new(),
        };
        server.boot = server.read_boot().await?;
        Ok(server)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn address(&self) -> &SshAddress {
        self.ssh.address()
    }

    async fn script(&self, script: &str) -> Result<String> {
        let script = format!("{SUDO}\n{script}\n");
        let output = self.ssh.run("sh -s", script.as_bytes()).await?;
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr);
            return Err(CliError::message(one_line(reason.trim())));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    pub(super) async fn read_boot(&self) -> Result<String> {
        self.script(&format!("cat {BOOT_ID}")).await
    }

    /// Fails if the server would not come back as a node, or if this command runs on it.
    async fn check(&self) -> Result {
        let network = self.script(CHECKS).await?;

        let is_local = fs::read_to_string(BOOT_ID).is_ok_and(|boot| boot.trim() == self.boot)
            && fs::read_link("/proc/self/ns/net").is_ok_and(|own| own.to_str() == Some(&network));
        if is_local {
            return Err(CliError::message(
                "this command runs on it. Run the command on another machine",
            ));
        }
        Ok(())
    }

    pub(super) async fn reboot(&self) -> Result {
        let script = format!("{SUDO}\n$sudo systemctl reboot\n");
        match self.ssh.run("sh -s", script.as_bytes()).await {
            // A status above 128 means that the shutdown has ended the command.
            Ok(output) if matches!(output.status.code(), Some(1..=128)) => {
                let reason = String::from_utf8_lossy(&output.stderr);
                let text = format!("failed to reboot: {}", one_line(reason.trim()));
                Err(CliError::message(text))
            }
            // The shutdown can also close the connection. Only a new boot ID counts as success.
            _ => Ok(()),
        }
    }
}

/// Connects to the servers that `names` select, and checks them. Reports the problems of all.
pub(super) async fn find(
    session: &Session,
    nodes: &[Node],
    names: &[String],
    all: bool,
) -> Result<Vec<Server>> {
    let mut known = Vec::new();
    let mut wanted = if all { nodes.to_vec() } else { Vec::new() };
    for name in names {
        let node = if name.contains('@') || name.starts_with("ssh://") {
            let server = Server::connect(Ssh::new(name.parse()?), nodes).await?;
            let node = server.node.clone();
            known.push(server);
            node
        } else {
            session.api.node(name).await?
        };
        if wanted.iter().all(|other| other.id != node.id) {
            wanted.push(node);
        }
    }

    let logins = logins(session)?;
    let (mut servers, mut errors, mut tried) = (Vec::new(), Vec::new(), Vec::new());
    for node in &wanted {
        let is_wanted = |server: &Server| server.node.id == node.id;
        for address in candidates(&logins, node) {
            if known.iter().any(is_wanted) || tried.contains(&address) {
                continue;
            }
            let mut ssh = Ssh::new(address.clone());
            // A guessed address must not prompt for a password or for an unknown host key.
            ssh.is_interactive = logins.contains(&address);
            known.extend(Server::connect(ssh, nodes).await.ok());
            tried.push(address);
        }

        let checked = if let Some(index) = known.iter().position(is_wanted) {
            let server = known.swap_remove(index);
            server.check().await.map(|()| servers.push(server))
        } else {
            Err(CliError::message(
                "failed to reach its daemon over SSH. Add its login to the command, as USER@HOST",
            ))
        };
        let prefix = format!("cannot reboot {}: ", one_line(&node.description.hostname));
        errors.extend(checked.err().map(|error| error.wrap(prefix, "")));
    }
    CliError::all(errors).map(|()| servers)
}

/// Returns the SSH addresses of the selected daemon and of its fallbacks.
fn logins(session: &Session) -> Result<Vec<SshAddress>> {
    let mut hosts = vec![session.api.endpoint().to_string()];
    if session.context != DEFAULT {
        let context = Store::new(&session.config)?.get(&session.context)?;
        hosts.extend_from_slice(context.fallbacks());
    }

    let hosts = hosts.iter().filter(|host| host.starts_with("ssh://"));
    Ok(hosts.filter_map(|host| host.parse().ok()).collect())
}

/// Returns `logins`, and then the node's host name and address with the first login's user.
pub(super) fn candidates(logins: &[SshAddress], node: &Node) -> Vec<SshAddress> {
    let hosts = [&node.description.hostname, &node.status.addr];
    let guesses = hosts.into_iter().filter_map(|host| {
        Some(SshAddress {
            host: host.parse::<SshAddress>().ok()?.host,
            user: logins.first().and_then(|login| login.user.clone()),
            port: logins.first().and_then(|login| login.port),
            socket: None,
        })
    });
    logins.iter().cloned().chain(guesses).collect()
}
