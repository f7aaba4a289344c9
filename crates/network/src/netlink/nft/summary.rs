//! Decodes what another program's rule matches and what it does, as far as Shoal needs to know.

use std::{net::Ipv4Addr, ops::RangeInclusive};

use shoal_types::spec::Ipv4Net;

use super::{
    NFPROTO_IPV6,
    expr::{
        EQUAL, META_IIFNAME, META_L4PROTO, META_NFPROTO, NETWORK_HEADER, NF_DROP, TRANSPORT_HEADER,
        UNEQUAL,
    },
};
use crate::netlink::Attrs;

const PORT_OFFSET: u32 = 2;
const PROTOCOL_OFFSET: u32 = 9;
const SOURCE_OFFSET: u32 = 12;
const DESTINATION_OFFSET: u32 = 16;
/// The start of iptables' `tcp` and `udp` matches if they allow all ports and test no flags.
const ALL_PORTS: [u8; 12] = [0, 0, 255, 255, 0, 0, 255, 255, 0, 0, 0, 0];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The packet continues with the next rule.
    #[default]
    Continue,
    /// `drop` or `reject`.
    Refuse,
    /// `jump` or `goto`.
    Jump(String),
    /// `accept`, `return`, or a verdict from a map.
    Pass,
}

/// A rule's most selective condition other than its addresses, from the widest to the narrowest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    #[default]
    None,
    /// An IP version, or an exception such as `iifname != "tailscale0"`.
    Broad,
    /// A whole protocol, such as TCP.
    Protocol,
    Other,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) source: Option<Ipv4Net>,
    pub(crate) destination: Option<Ipv4Net>,
    /// The incoming interface. A final `+` marks a prefix, as in iptables and firewalld.
    pub(crate) incoming: Option<String>,
    pub(crate) protocol: Option<u8>,
    /// The destination ports. They include all ports if their comparison is not understood.
    pub(crate) ports: Vec<RangeInclusive<u16>>,
    pub(crate) condition: Condition,
    pub(crate) verdict: Verdict,
}

/// What the last expression loaded into its register.
#[derive(Clone, Copy)]
enum Loaded {
    Address { offset: u32, mask: u32 },
    Family,
    Protocol,
    Incoming,
    Port,
    Other,
}

impl Summary {
    pub(super) fn of(family: u8, expressions: Attrs<'_>) -> Self {
        let (mut summary, mut loaded) = (Self::default(), Loaded::Other);
        for (_, expression) in expressions {
            let condition = summary.read(Attrs::of(expression), &mut loaded);
            summary.condition = summary.condition.max(condition.unwrap_or(Condition::Other));
        }

        // The offsets mean other fields in an IPv6 header.
        if family == NFPROTO_IPV6 && !summary.is_unconditional() {
            summary.condition = Condition::Other;
        }
        summary
    }

    pub(crate) fn is_unconditional(&self) -> bool {
        self.condition == Condition::None && self.source.is_none() && self.destination.is_none()
    }

    /// Returns the condition that the expression adds, or `None` if it is not understood.
    fn read(&mut self, expression: Attrs<'_>, loaded: &mut Loaded) -> Option<Condition> {
        let data = expression.nested(2);
        match (
            expression.text(1)?,
            std::mem::replace(loaded, Loaded::Other),
        ) {
            ("payload", _) => {
                *loaded = payload(data).unwrap_or(Loaded::Other);
                if matches!(loaded, Loaded::Port) {
                    self.ports = vec![0..=u16::MAX];
                }
            }
            ("meta", _) => match data.be32(2)? {
                META_NFPROTO => *loaded = Loaded::Family,
                META_L4PROTO => *loaded = Loaded::Protocol,
                META_IIFNAME => *loaded = Loaded::Incoming,
                _ => {}
            },
            ("bitwise", Loaded::Address { offset, mask }) => {
                let mask = mask & padded(data.nested(4).get(1)?)?;
                *loaded = Loaded::Address { offset, mask };
            }
            ("cmp", field) => return self.compare(field, data.be32(2)?, data.nested(3).get(1)?),
            ("counter" | "log", _) => {}
            ("match", _) => match data.text(1)? {
                "comment" => {}
                "tcp" | "udp" if data.get(3)?.starts_with(&ALL_PORTS) => {}
                name => {
                    self.ports.extend(matched_ports(name, data.get(3)?)?);
                    return None;
                }
            },
            ("immediate", _) => {
                let verdict = data.nested(2).nested(2);
                self.verdict = match (verdict.be32(1)?, verdict.text(2)) {
                    (NF_DROP, _) => Verdict::Refuse,
                    (_, Some(chain)) => Verdict::Jump(chain.to_owned()),
                    (_, None) => Verdict::Pass,
                };
            }
            ("lookup", _) if data.be32(3) == Some(super::reg::VERDICT) => {
                self.verdict = Verdict::Pass;
                return None;
            }
            (name @ ("reject" | "target"), _) => {
                if name == "target" && data.text(1)? != "REJECT" {
                    return None;
                }
                self.verdict = Verdict::Refuse;
            }
            _ => return None,
        }
        Some(Condition::None)
    }

    fn compare(&mut self, field: Loaded, operator: u32, value: &[u8]) -> Option<Condition> {
        match (field, operator) {
            (Loaded::Address { offset, mask }, EQUAL) => {
                let prefix = u8::try_from(mask.leading_ones()).ok()?;
                let range = Ipv4Net::containing(Ipv4Addr::from(padded(value)?), prefix);
                if offset == SOURCE_OFFSET {
                    self.source = range;
                } else {
                    self.destination = range;
                }
                Some(Condition::None)
            }
            (Loaded::Incoming, EQUAL) => {
                let name = String::from_utf8_lossy(value);
                self.incoming = Some(match name.split_once('\0') {
                    Some((whole, _)) => whole.to_owned(),
                    None => format!("{name}+"),
                });
                Some(Condition::Other)
            }
            (Loaded::Port, EQUAL) => {
                let port = u16::from_be_bytes(value.try_into().ok()?);
                self.ports = vec![port..=port];
                None
            }
            (Loaded::Protocol, _) => {
                self.protocol = value.first().copied().filter(|_| operator == EQUAL);
                Some(Condition::Protocol)
            }
            (Loaded::Family, _) | (Loaded::Incoming | Loaded::Port | Loaded::Other, UNEQUAL) => {
                Some(Condition::Broad)
            }
            _ => None,
        }
    }
}

fn payload(data: Attrs<'_>) -> Option<Loaded> {
    match (data.be32(2)?, data.be32(3)?) {
        (TRANSPORT_HEADER, PORT_OFFSET) => Some(Loaded::Port),
        (NETWORK_HEADER, PROTOCOL_OFFSET) => Some(Loaded::Protocol),
        (NETWORK_HEADER, offset @ (SOURCE_OFFSET | DESTINATION_OFFSET)) => {
            // A prefix of whole bytes is loaded without a mask.
            let bytes = usize::try_from(data.be32(4)?).ok()?;
            let mask = padded([u8::MAX; 4].get(..bytes)?)?;
            Some(Loaded::Address { offset, mask })
        }
        _ => None,
    }
}

/// Returns the destination ports in `xt_tcp`, `xt_udp` or `xt_multiport_v1`, unless it is inverted.
fn matched_ports(name: &str, info: &[u8]) -> Option<Vec<RangeInclusive<u16>>> {
    let port = |at: usize| Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    let inversion = if name == "tcp" { 11 } else { 8 };
    match name {
        "tcp" | "udp" if *info.get(inversion)? == 0 && !info.starts_with(&ALL_PORTS[..8]) => {
            Some(vec![port(4)?..=port(6)?])
        }
        // A direction, a count, 15 ports, 15 flags for the start of a range, and the inversion.
        "multiport" if *info.get(47)? == 0 && info[0] != 0 => (0..usize::from(info[1]))
            .map(|n| Some(port(2 + 2 * n)?..=port(2 + 2 * (n + usize::from(*info.get(32 + n)?)))?))
            .collect(),
        _ => None,
    }
}

/// Reads up to four bytes as the start of an address.
fn padded(bytes: &[u8]) -> Option<u32> {
    let mut octets = [0; 4];
    octets.get_mut(..bytes.len())?.copy_from_slice(bytes);
    Some(u32::from_be_bytes(octets))
}
