//! Parsers for the values of daemon flags.

use std::net::{Ipv4Addr, Ipv6Addr};

use shoal_commands::opts::{self, BadValue};
use shoal_engine::network::AddressPool;
use shoal_types::spec::{Ipv4Net, Ulimit};

/// The longest prefix that leaves room for a gateway and a container.
const LONGEST_PREFIX: u8 = 30;
/// The shortest prefix that the datapath accepts for a network.
const SHORTEST_PREFIX: u8 = 8;

/// A value of `--default-address-pool`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pool {
    V4(AddressPool),
    /// Accepted for compatibility; it has no effect.
    V6(String),
}

pub(super) fn pool(text: &str) -> Result<Pool, BadValue> {
    let invalid = || {
        BadValue::new(format!(
            "invalid address pool {text:?}: expected base=CIDR,size=BITS"
        ))
    };
    let (mut base, mut size) = (None, None);
    for field in text.split(',') {
        let (key, value) = field.split_once('=').ok_or_else(invalid)?;
        match key.to_ascii_lowercase().as_str() {
            "base" => base = Some(value),
            "size" => size = value.parse::<u8>().ok(),
            _ => return Err(invalid()),
        }
    }
    let (base, size) = base.zip(size).ok_or_else(invalid)?;
    if base
        .split_once('/')
        .is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok())
    {
        return Ok(Pool::V6(base.to_owned()));
    }
    let base = subnet(base)?;
    // If the base range is smaller than the requested network size, use the whole range as one network, as dockerd does.
    let size = size.max(base.prefix());
    check_prefix(text, size)?;
    Ok(Pool::V4(AddressPool { base, size }))
}

/// Parses `ADDRESS/BITS` into the address and its subnet.
fn cidr(text: &str) -> Result<(Ipv4Addr, Ipv4Net), BadValue> {
    let parsed = text.split_once('/').and_then(|(ip, bits)| {
        let ip = ip.parse().ok()?;
        Some((ip, Ipv4Net::containing(ip, bits.parse().ok()?)?))
    });
    parsed
        .ok_or_else(|| BadValue::new(format!("invalid IPv4 CIDR {text:?}: expected ADDRESS/BITS")))
}

pub(super) fn subnet(text: &str) -> Result<Ipv4Net, BadValue> {
    Ok(cidr(text)?.1)
}

pub(super) fn bip(text: &str) -> Result<(Ipv4Addr, Ipv4Net), BadValue> {
    let (ip, subnet) = cidr(text)?;
    check_prefix(text, subnet.prefix())?;
    if ip == subnet.addr() || Some(ip) == subnet.nth(subnet.len() - 1) {
        let message = format!(
            "{ip} is the network or broadcast address of {subnet}: give the gateway's address"
        );
        return Err(BadValue::new(message));
    }
    Ok((ip, subnet))
}

fn check_prefix(text: &str, prefix: u8) -> Result<(), BadValue> {
    if (SHORTEST_PREFIX..=LONGEST_PREFIX).contains(&prefix) {
        return Ok(());
    }
    let message =
        format!("{text}: a network needs a prefix of {SHORTEST_PREFIX} to {LONGEST_PREFIX} bits");
    Err(BadValue::new(message))
}

pub(super) fn uplink_pool(text: &str) -> Result<Ipv4Net, BadValue> {
    let pool = subnet(text)?;
    let first = pool.addr();
    let is_routable = !(first.is_loopback() || first.is_multicast() || first.octets()[0] == 0);
    if is_routable && (11..=28).contains(&pool.prefix()) {
        return Ok(pool);
    }
    let message =
        format!("{text}: expected an unused unicast range with a prefix of 11 to 28 bits");
    Err(BadValue::new(message))
}

/// Parses an MTU. A value of 0 selects the default.
pub(super) fn mtu(text: &str) -> Result<u16, BadValue> {
    let mtu = text.parse().ok().filter(|mtu| *mtu == 0 || *mtu >= 68);
    mtu.ok_or_else(|| BadValue::new(format!("invalid MTU {text:?}: expected 68 to 65535")))
}

pub(super) fn size(text: &str) -> Result<u64, BadValue> {
    let opts::Bytes(bytes) = text.parse()?;
    u64::try_from(bytes).map_err(|_| BadValue::new(format!("invalid size: '{text}'")))
}

pub(super) fn interval(text: &str) -> Result<std::time::Duration, BadValue> {
    shoal_types::units::interval(text).ok_or_else(|| {
        BadValue::new(format!(
            "invalid duration: '{text}': use a value such as 12h or 30d"
        ))
    })
}

pub(super) fn ulimit(text: &str) -> Result<Ulimit, BadValue> {
    let opts::Ulimit { name, soft, hard } = text.parse()?;
    Ok(Ulimit { name, soft, hard })
}

/// Parses `DRIVER=KEY=VALUE`.
pub(super) fn network_option(text: &str) -> Result<[String; 3], BadValue> {
    match text.splitn(3, '=').collect::<Vec<_>>()[..] {
        [driver, key, value] if !driver.is_empty() && !key.is_empty() => {
            Ok([driver, key, value].map(str::to_owned))
        }
        _ => Err(BadValue::new(format!(
            "invalid network option {text:?}: expected DRIVER=KEY=VALUE"
        ))),
    }
}

/// Checks a value that becomes an environment variable.
pub(super) fn variable(text: &str) -> Result<String, BadValue> {
    if text.contains('\0') {
        return Err(BadValue::new(
            "the value contains a NUL character".to_owned(),
        ));
    }
    Ok(text.to_owned())
}
