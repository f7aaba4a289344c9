//! The public addresses of servers behind 1:1 NAT. This module is pure.

use std::net::{IpAddr, Ipv4Addr};

use shoal_types::nat::is_private;

use crate::error::{CliError, Result};

/// Parses a public IPv4 address.
pub(super) fn public(text: &str) -> Option<IpAddr> {
    let ip: Ipv4Addr = text.parse().ok()?;
    let is_special = matches!(ip.octets()[0], 0 | 127 | 224..) || ip.is_link_local();
    (!is_special && !is_private(ip.into())).then_some(IpAddr::V4(ip))
}

/// Returns the address that the values of `--public-addr` give to each of `hosts`.
pub(super) fn assign(values: &[String], hosts: &[&str]) -> Result<Vec<Option<IpAddr>>> {
    let mut assigned = vec![None; hosts.len()];
    for value in values {
        let invalid =
            |why: &str| CliError::message(format!("invalid --public-addr {value:?}: {why}"));
        let (host, address) = value
            .split_once('=')
            .ok_or_else(|| invalid("write HOST=ADDRESS"))?;
        let address = public(address).ok_or_else(|| invalid("expected a public IPv4 address"))?;

        let named: Vec<usize> = (0..hosts.len()).filter(|at| hosts[*at] == host).collect();
        let [at] = named[..] else {
            return Err(invalid(&format!(
                "name exactly one of the servers {}",
                hosts.join(", ")
            )));
        };
        if assigned[at].is_some() || assigned.contains(&Some(address)) {
            return Err(invalid("each server needs one address of its own"));
        }
        assigned[at] = Some(address);
    }
    Ok(assigned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_names_one_server_and_its_own_public_address() {
        let parse = |line: &str| {
            let values: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assign(&values, &["a", "b"])
        };
        assert_eq!(
            parse("b=192.0.2.1").unwrap(),
            [None, Some(IpAddr::from([192, 0, 2, 1]))]
        );

        for (line, expected) in [
            ("192.0.2.1", "HOST=ADDRESS"),
            ("a=10.0.0.1", "public IPv4"),
            ("a=127.0.0.1", "public IPv4"),
            ("a=2001:db8::1", "public IPv4"),
            ("c=192.0.2.1", "servers a, b"),
            ("a=192.0.2.1 a=192.0.2.2", "of its own"),
            ("a=192.0.2.1 b=192.0.2.1", "of its own"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
