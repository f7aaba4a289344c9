//! The host's name servers that a container can query itself, without the host's local resolver.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

/// The stub listener of systemd-resolved.
const STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// The file in which systemd-resolved lists the servers that it queries (systemd-resolved.service(8)).
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

/// Returns the `host`'s servers that are not on its loopback interface. If its only server is systemd-resolved, returns the
/// servers behind that.
pub(super) fn servers(host: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut servers = if host == [SocketAddr::from((STUB, 53))] {
        let text = fs::read_to_string(RESOLVED).unwrap_or_default();
        let server = |line: &str| {
            let addr: IpAddr = line.strip_prefix("nameserver")?.trim().parse().ok()?;
            Some(SocketAddr::new(addr, 53))
        };
        text.lines().filter_map(server).collect()
    } else {
        host.to_vec()
    };
    servers.retain(|server| !server.ip().is_loopback());
    servers
}
