//! Reads the host's name servers and search domains from resolv.conf(5).

use std::{
    fs, io,
    net::{SocketAddr, SocketAddrV6},
};

use nix::net::if_::if_nametoindex;

/// The DNS settings that containers inherit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Resolver {
    /// The upstream servers for names outside the cluster, in order of preference.
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) search: Vec<String>,
}

/// Reads the host's current settings.
pub(crate) fn read() -> io::Result<Resolver> {
    fs::read_to_string("/etc/resolv.conf").map(|text| parse(&text))
}

/// Parses a resolv.conf. Like the C library, it skips unknown lines and invalid servers.
pub(crate) fn parse(text: &str) -> Resolver {
    let mut resolver = Resolver::default();
    for line in text.lines() {
        let line = line.split(['#', ';']).next().unwrap_or_default();
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => resolver.servers.extend(words.next().and_then(server)),
            // The last `search` or `domain` line takes precedence.
            Some("search" | "domain") => resolver.search = words.map(str::to_owned).collect(),
            _ => {}
        }
    }
    resolver
}

/// Parses an address. A link-local one names its interface, as in `fe80::1%eth0`.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, 53));
    };
    let index = if_nametoindex(interface)
        .ok()
        .or_else(|| interface.parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_domains_are_read() {
        let text =
            "# c\nnameserver 10.0.0.2\nsearch a b\nnameserver dns.example\nsearch c.org ; x\n";
        let resolver = parse(text);
        assert_eq!(resolver.servers, ["10.0.0.2:53".parse().unwrap()]);
        assert_eq!(resolver.search, ["c.org"]);
        assert_eq!(parse(""), Resolver::default());
    }

    #[test]
    fn a_link_local_server_keeps_its_interface() {
        let resolver = parse("nameserver fe80::1%lo\nnameserver fe80::1%missing0\n");
        assert_eq!(resolver.servers, ["[fe80::1%1]:53".parse().unwrap()]);
    }
}
