//! The proxy process: gives up its privileges, relays both sockets, and answers the daemon.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use shoal_process::{
    Hooks, Resources, SocketWatch, confine, detach, empty_root, inherit, runtime, unexpected,
};
use tokio::{
    net::{TcpListener, UdpSocket, UnixListener},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{
    address,
    protocol::{Channel, Message, ROLE, Sockets},
    tcp, udp,
};

/// The process's user and group ID.
const ID: u32 = 65_530;
/// The longest time that a retired process keeps its connections.
const RETIREMENT: Duration = Duration::from_hours(24);

/// Runs a proxy process until it is killed, loses its control socket in `directory`, or is retired and has no connections.
pub fn proxy_main(directory: &Path, hooks: Hooks) -> ExitCode {
    let runtime = detach(c"shoal-proxy").and_then(|()| runtime());
    // The daemon reports a process that exits.
    match runtime.and_then(|runtime| runtime.block_on(run(directory, hooks))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn run(directory: &Path, hooks: Hooks) -> io::Result<()> {
    let inherited = inherit::<Message>().await?;
    let sockets = Sockets::from_fds(inherited.first.fds).ok_or_else(unexpected)?;
    let socket = SocketWatch::new(directory, ROLE);
    let (connections, flows) = limits(confine(&empty_root(directory), ID, hooks)?);
    let listener = TcpListener::from_std(sockets.tcp.try_clone()?.into())?;
    let datagrams = UdpSocket::from_std(sockets.udp.try_clone()?.into())?;
    let permits = Arc::new(Semaphore::new(connections as usize));
    tokio::spawn((hooks.release_idle_memory)());
    tokio::select! {
        () = tcp::serve(listener, permits.clone(), target_of) => {}
        () = udp::serve(datagrams, flows as usize, target_of) => {}
        () = answer_until_retired(&inherited.control, Some(&sockets)) => {}
        () = socket.removed() => return Ok(()),
    }
    drop(sockets);
    // The control socket stays open, so that `purge` can still find this process.
    tokio::select! {
        _ = timeout(RETIREMENT, permits.acquire_many(connections)) => {}
        () = answer_until_retired(&inherited.control, None) => {}
        () = socket.removed() => {}
    }
    Ok(())
}

fn target_of(local: IpAddr) -> Option<SocketAddr> {
    match local {
        IpAddr::V4(_) => None,
        IpAddr::V6(local) => address::decode(local).map(SocketAddr::V4),
    }
}

/// Returns the maximum numbers of TCP connections and of UDP flows. A connection needs two descriptors and a flow one. A
/// quarter of the descriptors and half of the memory stay in reserve.
pub(crate) fn limits(resources: Resources) -> (u32, u32) {
    let by_memory = resources.memory / 2 / (2 * tcp::BUFFER as u64);
    let by_files = u32::try_from(resources.files / 4).unwrap_or(u32::MAX);
    let connections = by_files.min(u32::try_from(by_memory).unwrap_or(u32::MAX));
    (connections, by_files.min(udp::MAX_FLOWS))
}

/// Sends the sockets to each daemon that connects. Without sockets, this never returns.
async fn answer_until_retired(control: &UnixListener, sockets: Option<&Sockets>) {
    let mut daemon = None;
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            accepted = control.accept() => {
                let Ok((stream, _)) = accepted else {
                    sleep(tcp::ACCEPT_RETRY).await;
                    continue;
                };
                let mut channel = Channel::to_parent(stream);
                let fds = sockets.map(Sockets::fds).unwrap_or_default();
                let sent = channel.send(&Message::Sockets, &[], &fds).await;
                daemon = sent.is_ok().then_some(channel);
            }
            frame = Channel::receive_from(daemon.as_mut()) => match frame {
                Ok(frame) if frame.message == Message::Retire && sockets.is_some() => return,
                _ => daemon = None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_connection_limits_depend_on_memory_and_the_open_file_limit() {
        let with_files = |files| {
            let memory = 1 << 30;
            limits(Resources { memory, files })
        };
        assert_eq!(with_files(1024), (256, 256));
        assert_eq!(with_files(u64::MAX), (16_384, udp::MAX_FLOWS));
    }
}
