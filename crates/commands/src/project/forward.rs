//! `shoal project forward`. All connections share one channel to a task of the service.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use shoal_api_types::{
    channel::{Channel, Stream},
    client::{Client, Filters},
    wire::TaskState,
};
use shoal_project::text::printable;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::Project;
use crate::{
    container::Signals,
    error::{CliError, Result, lower_os, usage},
    output, platform,
};

const MAX_PORTS: usize = 64;
/// How long a connection waits while a task is replaced, and how long a request may take.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(override_usage = "shoal project forward [OPTIONS] SERVICE [[ADDRESS:]LOCAL:]PORT...")]
pub(super) struct ForwardArgs {
    /// The local address to listen on
    #[arg(long, value_name = "ip", default_value = "127.0.0.1")]
    address: IpAddr,
    /// The number of the replica (default: the first that runs)
    #[arg(long, value_name = "int")]
    index: Option<u64>,
    #[arg(value_name = "SERVICE")]
    service: String,
    #[arg(required = true, value_name = "PORT", value_parser = mapping)]
    ports: Vec<Mapping>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mapping {
    address: Option<IpAddr>,
    /// 0 selects a free port.
    local: u16,
    remote: u16,
}

fn mapping(text: &str) -> Result<Mapping, &'static str> {
    const EXPECTED: &str =
        "expected a TCP port from 1 to 65535, such as 5432, or LOCAL:REMOTE, such as 15432:5432";
    let mut parts = text.strip_suffix("/tcp").unwrap_or(text).rsplitn(3, ':');
    let remote = parts.next().and_then(|port| port.parse::<u16>().ok());
    let remote = remote.filter(|port| *port != 0).ok_or(EXPECTED)?;
    let local = match parts.next() {
        None => remote,
        Some("") => 0,
        Some(port) => port.parse().map_err(|_| EXPECTED)?,
    };

    let address = parts
        .next()
        .map(|address| crate::opts::list::without_brackets(address).parse::<IpAddr>());
    let address = address
        .transpose()
        .map_err(|_| "expected an IP address before LOCAL:REMOTE")?;
    Ok(Mapping {
        address,
        local,
        remote,
    })
}

/// The channel to one task.
#[derive(Clone)]
struct Tunnel {
    container: String,
    channel: Channel,
    /// Until this time, a successor may still be opening its ports.
    starting_until: Instant,
}

/// The service that connections are forwarded to.
struct Target {
    api: Client,
    id: String,
    name: String,
    index: Option<u64>,
    /// `None` while no task is reachable. It is sent again after each check.
    tunnel: watch::Sender<Option<Tunnel>>,
    /// Requests a check whether the tunnel's task has been replaced.
    check: Notify,
}

pub(super) async fn run(project: &Project<'_>, args: &ForwardArgs) -> Result {
    if args.ports.len() > MAX_PORTS {
        return Err(usage(format!(
            "at most {MAX_PORTS} ports can be forwarded at once"
        )));
    }
    let mut listeners = Vec::new();
    for port in &args.ports {
        let address = SocketAddr::new(port.address.unwrap_or(args.address), port.local);
        let listener = TcpListener::bind(address).await;
        listeners.push((
            listener.map_err(|error| bind_error(address, port.remote, &error))?,
            port.remote,
        ));
    }

    let services = project.services().await?;
    let (name, index) = if project.find(&services, &args.service).is_ok() {
        (args.service.as_str(), args.index)
    } else {
        replica(&args.service, args.index)
    };
    let target = Arc::new(Target {
        api: project.session.api.clone(),
        id: project.find(&services, name)?.id.clone(),
        name: name.to_owned(),
        index,
        tunnel: watch::Sender::new(None),
        check: Notify::new(),
    });
    let container = target.running().await?.swap_remove(0);
    let ports: Vec<u16> = args.ports.iter().map(|port| port.remote).collect();
    let tunnel = target.connect(container, &ports, Instant::now()).await?;
    target.tunnel.send_replace(Some(tunnel));

    let mut signals = Signals::catch(platform::INTERRUPT_SIGNALS);
    let mut accepting = JoinSet::new();
    for (listener, port) in listeners {
        let address = listener
            .local_addr()
            .map_err(CliError::file("the local port"))?;
        if !address.ip().is_loopback() {
            output::note(format!("WARNING: other machines can connect to {address}"));
        }
        output::line(format!("Forwarding {address} -> {}:{port}", target.name))?;
        accepting.spawn(accept(target.clone(), listener, port));
    }
    output::note("Press Ctrl-C to stop");

    tokio::select! {
        error = target.maintain() => Err(error),
        _signal = signals.next() => Ok(()),
    }
}

/// Splits a name such as `web.2`, unless `--index` has selected a replica.
pub(super) fn replica(text: &str, index: Option<u64>) -> (&str, Option<u64>) {
    let parts = text.rsplit_once('.');
    match parts.map(|(name, slot)| (name, slot.parse::<u64>())) {
        Some((name, Ok(slot))) if index.is_none() => (name, Some(slot)),
        _ => (text, index),
    }
}

fn bind_error(address: SocketAddr, remote: u16, error: &io::Error) -> CliError {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied => {
            format!(
                "\nChoose another local port with LOCAL:{remote}, or any free one with 0:{remote}"
            )
        }
        _ => String::new(),
    };
    CliError::message(format!(
        "failed to listen on {address}: {}{hint}",
        lower_os(error)
    ))
}

async fn accept(target: Arc<Target>, listener: TcpListener, port: u16) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(target.clone().forward(socket, port))),
            Err(error) => {
                output::note(format!(
                    "failed to accept a connection: {}",
                    lower_os(&error)
                ));
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl Target {
    /// Returns the containers of the running tasks, best first. Fails if there are none.
    async fn running(&self) -> Result<Vec<String>> {
        let mut tasks = self
            .api
            .tasks(&Filters::default().with("service", &self.id))
            .await?;
        // A task that fails its health check stays in Starting, and users want to examine it.
        tasks.retain(|task| {
            matches!(task.status.state, TaskState::Running | TaskState::Starting)
                && matches!(task.desired_state, TaskState::Running | TaskState::Complete)
        });
        tasks.sort_by_key(|task| {
            (
                task.status.state != TaskState::Running,
                task.slot,
                task.node_id.clone(),
            )
        });
        // The tasks of a global service have no slot, so they are counted.
        let mut position = 0;
        tasks.retain(|task| {
            position += 1;
            let number = if task.slot == 0 { position } else { task.slot };
            self.index.is_none_or(|index| index == number)
        });

        let containers: Vec<String> = tasks
            .into_iter()
            .filter_map(|task| Some(task.status.container_status?.container_id))
            .collect();
        if containers.is_empty() {
            let replica = self
                .index
                .map(|index| format!(" with the index {index}"))
                .unwrap_or_default();
            return Err(CliError::message(format!(
                "service {} has no running task{replica}: see shoal project ps",
                self.name
            )));
        }
        Ok(containers)
    }

    async fn connect(
        &self,
        container: String,
        ports: &[u16],
        starting_until: Instant,
    ) -> Result<Tunnel> {
        let connection = self.api.forward_ports(&container, ports).await;
        let connection = connection?;
        let (channel, _) = Channel::start(Box::new(connection.into_inner()));
        Ok(Tunnel {
            container,
            channel,
            starting_until,
        })
    }

    /// Keeps a tunnel to a running task. Returns the error that makes this impossible for good.
    async fn maintain(&self) -> CliError {
        let mut denials = 0;
        loop {
            let current = self.tunnel.borrow().clone();
            match &current {
                Some(tunnel) => tokio::select! {
                    () = tunnel.channel.closed() => {}
                    () = self.check.notified() => {}
                },
                None => sleep(RETRY_DELAY).await,
            }

            let was_connected = current.is_some();
            let next = timeout(TIMEOUT, self.refresh(current)).await;
            let error = match next
                .unwrap_or_else(|_| Err(CliError::message("the cluster does not answer")))
            {
                Ok(tunnel) => {
                    self.tunnel.send_replace(Some(tunnel));
                    denials = 0;
                    continue;
                }
                Err(error) => error,
            };

            // A manager that lags behind the leader refuses a new container for a moment.
            denials += u32::from(matches!(
                error,
                CliError::Refused {
                    status: 401 | 403 | 404,
                    ..
                }
            ));
            if denials > 3 {
                return error;
            }
            if was_connected {
                output::note(format!("Waiting for {}: {error}", self.name));
            }
            self.tunnel.send_replace(None);
        }
    }

    async fn refresh(&self, current: Option<Tunnel>) -> Result<Tunnel> {
        let mut running = self.running().await?;
        let container = match current.filter(|tunnel| running.contains(&tunnel.container)) {
            Some(tunnel) if !tunnel.channel.is_closed() => return Ok(tunnel),
            Some(tunnel) => tunnel.container,
            None => running.swap_remove(0),
        };

        let tunnel = self
            .connect(container, &[], Instant::now() + TIMEOUT)
            .await?;
        output::note(format!("Reconnected to {}", self.name));
        Ok(tunnel)
    }

    async fn forward(self: Arc<Self>, socket: TcpStream, port: u16) {
        match self.open(port).await {
            Ok(stream) => stream.relay(socket).await,
            Err(reason) => {
                let _ = socket.set_zero_linger();
                output::note(format!(
                    "failed to connect to {}:{port}: {}",
                    self.name,
                    printable::one_line(&reason)
                ));
            }
        }
    }

    /// Opens a stream to `port`. No data has been sent yet, so another task can take over.
    async fn open(&self, port: u16) -> Result<Stream, String> {
        let deadline = Instant::now() + TIMEOUT;
        let mut tunnels = self.tunnel.subscribe();
        let (mut reason, mut refusals) = ("no task is reachable".to_owned(), 0);
        while Instant::now() < deadline {
            let current = tunnels.borrow_and_update().clone();
            if let Some(tunnel) = current {
                let opened = async {
                    let stream = tunnel.channel.open(port).await?;
                    stream.accepted().await?;
                    io::Result::Ok(stream)
                };
                match opened.await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => reason = error.to_string(),
                }

                // The managers learn of a task's end a moment after its ports have closed.
                refusals += 1;
                if refusals > 3 && Instant::now() >= tunnel.starting_until {
                    break;
                }
                if refusals > 1 {
                    sleep(RETRY_DELAY).await;
                }
                self.check.notify_one();
            }
            let _ = timeout_at(deadline, tunnels.changed()).await;
        }
        Err(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_after_the_service_selects_a_replica() {
        assert_eq!(replica("web.2", None), ("web", Some(2)));
        assert_eq!(replica("web.api", None), ("web.api", None));
        assert_eq!(replica("web.2", Some(1)), ("web.2", Some(1)));
    }

    #[test]
    fn a_port_may_have_a_local_port_and_address() {
        for (text, address, local) in [
            ("80", "", 80),
            ("81:80/tcp", "", 81),
            (":80", "", 0),
            ("[::1]:81:80", "::1", 81),
        ] {
            let address = address.parse().ok();
            assert_eq!(
                mapping(text),
                Ok(Mapping {
                    address,
                    local,
                    remote: 80
                })
            );
        }
        for text in [
            "", "0", "80:", "65536", "53/udp", "a:80", "db:81:80", "81:db:80",
        ] {
            assert!(mapping(text).is_err(), "{text}");
        }
    }
}
