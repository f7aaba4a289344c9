//! Finds rules of other programs that drop packets by their IPv4 source address.

use std::net::Ipv4Addr;

use shoal_types::spec::Ipv4Net;

use super::{
    ChainName, GETRULE, NEWRULE, NFPROTO_IPV6,
    foreign::{FIXED, list, name},
};
use crate::netlink::{Attrs, KernelError, Socket};

const NETWORK_HEADER: u32 = 1;
const SOURCE_OFFSET: u32 = 12;
const META_NFPROTO: u32 = 15;
const EQUAL: u32 = 0;
const UNEQUAL: u32 = 1;
const NF_DROP: u32 = 0;

/// Returns the source ranges that a rule drops, with the chain of each rule.
pub(crate) fn dropped_sources(
    socket: &mut Socket,
) -> Result<Vec<(ChainName, Ipv4Net)>, KernelError> {
    let rules = list(socket, "list of rules", GETRULE, NEWRULE)?;
    let found = rules.iter().filter_map(|rule| {
        let chain = name(rule, 2).filter(|chain| chain.family != NFPROTO_IPV6)?;
        Some((chain, dropped_source(rule.attrs(FIXED).nested(4))?))
    });
    Ok(found.collect())
}

/// What the last expression loaded into its register.
#[derive(Clone, Copy)]
enum Loaded {
    Source { mask: u32 },
    Family,
    Other,
}

/// Only a rule without other conditions counts, except for negative ones such as `iifname != "tailscale0"`.
fn dropped_source(expressions: Attrs<'_>) -> Option<Ipv4Net> {
    let (mut loaded, mut source) = (Loaded::Other, None);
    for (_, expression) in expressions {
        let expression = Attrs::of(expression);
        let data = expression.nested(2);
        match (expression.text(1)?, loaded) {
            ("payload", _)
                if (data.be32(2), data.be32(3)) == (Some(NETWORK_HEADER), Some(SOURCE_OFFSET)) =>
            {
                // A prefix of whole bytes is loaded without a mask.
                let bytes = usize::try_from(data.be32(4)?).ok()?;
                let mask = padded([u8::MAX; 4].get(..bytes)?)?;
                loaded = Loaded::Source { mask };
            }
            ("meta", _) if data.be32(2) == Some(META_NFPROTO) => loaded = Loaded::Family,
            ("payload" | "meta", _) => loaded = Loaded::Other,
            ("bitwise", Loaded::Source { mask }) => {
                let mask = mask & padded(data.nested(4).get(1)?)?;
                loaded = Loaded::Source { mask };
            }
            ("cmp", Loaded::Source { mask }) if data.be32(2) == Some(EQUAL) => {
                let addr = Ipv4Addr::from(padded(data.nested(3).get(1)?)?);
                source = Ipv4Net::containing(addr, u8::try_from(mask.leading_ones()).ok()?);
            }
            ("cmp", Loaded::Other) if data.be32(2) == Some(UNEQUAL) => {}
            ("cmp", Loaded::Family) | ("counter" | "log", _) => {}
            ("immediate", _) if data.nested(2).nested(2).be32(1) == Some(NF_DROP) => return source,
            ("reject", _) => return source,
            _ => return None,
        }
    }
    None
}

/// Reads up to four bytes as the start of an address.
fn padded(bytes: &[u8]) -> Option<u32> {
    let mut octets = [0; 4];
    octets.get_mut(..bytes.len())?.copy_from_slice(bytes);
    Some(u32::from_be_bytes(octets))
}
