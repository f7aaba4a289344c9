//! Ranges of IPv4 or IPv6 client addresses.

use std::{net::IpAddr, str::FromStr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The addresses that share their first `prefix` bits with `addr`.
///
/// Unlike a subnet, it keeps its host bits. These fields are its stored form, which differs from
/// that of [`IpNet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{addr}/{prefix}")]
pub struct Cidr {
    pub addr: IpAddr,
    pub prefix: u8,
}

impl Cidr {
    pub fn contains(self, addr: IpAddr) -> bool {
        IpNet::new(self.addr, self.prefix).is_ok_and(|net| net.contains(&addr))
    }
}

/// The text is neither an address nor a range in CIDR form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or a range such as 192.0.2.0/24")]
pub struct ParseCidrError;

impl FromStr for Cidr {
    type Err = ParseCidrError;

    /// Parses `ADDRESS[/PREFIX]`. IPv4-mapped addresses are rejected, because clients are compared by their IPv4 address.
    fn from_str(text: &str) -> Result<Self, ParseCidrError> {
        let (addr, prefix) = text
            .split_once('/')
            .map_or((text, None), |(a, p)| (a, Some(p)));
        let addr: IpAddr = addr.parse().map_err(|_| ParseCidrError)?;
        let bits = if addr.is_ipv4() { 32 } else { 128 };
        match prefix.map_or(Ok(bits), str::parse::<u8>) {
            Ok(prefix) if prefix <= bits && addr == addr.to_canonical() => {
                Ok(Self { addr, prefix })
            }
            _ => Err(ParseCidrError),
        }
    }
}
