//! Chooses and validates the IPv6 subnet of an overlay network.
//!
//! Each IPv6 address has the same offset in its subnet as the IPv4 address. The IPv4 settings therefore also determine the
//! IPv6 gateway, range and reserved addresses.

use std::net::{IpAddr, Ipv6Addr};

use shoal_api_types::convert::{Result, SpecError};
use shoal_engine::network::NewPool6;
use shoal_types::spec::Ipv6Net;

use super::ipam::Addresses;

const FIELD: &str = "IPAM.Config";

/// Returns the requested subnet or a random one, or `None` if IPv6 is not enabled.
pub(super) fn subnet(is_enabled: bool, addresses: &Addresses) -> Result<Option<Ipv6Net>> {
    let Addresses { v4, v6, .. } = addresses;
    if !is_enabled {
        if *v6 == NewPool6::default() {
            return Ok(None);
        }
        let message = "an IPv6 subnet needs EnableIPv6 (--ipv6)";
        return Err(SpecError::invalid(FIELD, message));
    }
    let Some(subnet) = v6.subnet else {
        // A /64 of unique local addresses with a random global ID (RFC 4193).
        let random = Ipv6Addr::from(0xfd << 120 | rand::random::<u128>() >> 8);
        return Ok(Ipv6Net::containing(random, 64));
    };
    if v6.range.is_some() || addresses.set_aside.values().any(IpAddr::is_ipv6) {
        let message = "an overlay network derives its IPv6 addresses from its IPv4 addresses: \
                       set the address range and auxiliary addresses only for the IPv4 subnet";
        return Err(SpecError::invalid(FIELD, message));
    }
    let derived = match v4.subnet.zip(v4.gateway) {
        Some((subnet4, gateway4)) => subnet.counterpart(subnet4, gateway4),
        None => subnet.nth(1),
    };
    // Without a derived gateway the subnet is too small, which the manager reports.
    if let Some((gateway, derived)) = v6.gateway.zip(derived)
        && gateway != derived
    {
        let message = format!(
            "the IPv6 gateway {gateway} of an overlay network must have the same offset as the IPv4 gateway: use {derived}, or omit it"
        );
        return Err(SpecError::invalid(FIELD, message));
    }
    Ok(Some(subnet))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(gateway4: &str, gateway6: &str) -> Addresses {
        let mut addresses = Addresses::default();
        addresses.v4.subnet = "10.1.0.0/24".parse().ok();
        addresses.v4.gateway = gateway4.parse().ok();
        addresses.v6.subnet = "fd00:1::/64".parse().ok();
        addresses.v6.gateway = gateway6.parse().ok();
        addresses
    }

    #[test]
    fn the_default_ipv6_subnet_is_a_random_private_subnet() {
        let choose = || subnet(true, &Addresses::default()).unwrap().unwrap();
        let chosen = choose();
        assert_eq!((chosen.addr().octets()[0], chosen.prefix()), (0xfd, 64));
        assert_ne!(chosen, choose());
        assert_eq!(subnet(false, &Addresses::default()).unwrap(), None);
    }

    #[test]
    fn the_api_rejects_conflicting_ipv6_settings_for_an_overlay_network() {
        for (v4, v6) in [("", ""), ("", "fd00:1::1"), ("10.1.0.254", "fd00:1::fe")] {
            let found = subnet(true, &addresses(v4, v6)).unwrap();
            assert_eq!(found, "fd00:1::/64".parse().ok());
        }
        let mut with_range = addresses("", "");
        with_range.v6.range = "fd00:1::/112".parse().ok();
        for (is_enabled, wrong, expected) in [
            (false, addresses("", ""), "needs EnableIPv6"),
            (true, addresses("10.1.0.254", "fd00:1::1"), "use fd00:1::fe"),
            (true, with_range, "only for the IPv4 subnet"),
        ] {
            let error = subnet(is_enabled, &wrong).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
