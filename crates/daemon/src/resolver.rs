//! Reads the host's name servers and search domains from resolv.conf(5).

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
};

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

/// Parses a resolv.conf. Like the C library, it skips unknown lines and servers that are not plain addresses.
pub(crate) fn parse(text: &str) -> Resolver {
    let mut resolver = Resolver::default();
    for line in text.lines() {
        let line = line.split(['#', ';']).next().unwrap_or_default();
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => {
                let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                resolver
                    .servers
                    .extend(address.map(|address| SocketAddr::new(address, 53)));
            }
            // The last `search` or `domain` line takes precedence.
            Some("search" | "domain") => resolver.search = words.map(str::to_owned).collect(),
            _ => {}
        }
    }
    resolver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_domains_are_read() {
        let text =
            "# c\nnameserver 10.0.0.2\nsearch a b\nnameserver fe80::1%eth0\nsearch c.org ; x\n";
        let resolver = parse(text);
        assert_eq!(resolver.servers, ["10.0.0.2:53".parse().unwrap()]);
        assert_eq!(resolver.search, ["c.org"]);
        assert_eq!(parse(""), Resolver::default());
    }
}
