//! Chooses the default address pool of a new swarm.

use shoal_types::spec::Ipv4Net;

/// Returns another pool if the host is near the start of the default pool, 10.0.0.0/8.
///
/// The allocator avoids the subnets that nodes report. But a provider's network usually has more
/// subnets next to the host's, which the host reaches through its default route.
pub(crate) fn replacement(host_subnets: &[Ipv4Net], subnet_prefix: u8) -> Option<Ipv4Net> {
    let start = Ipv4Net::containing([10, 0, 0, 0].into(), 12)?;
    let pool = Ipv4Net::containing([10, 192, 0, 0].into(), 10)?;

    let is_near = |own: &Ipv4Net| own.overlaps(start) && !own.overlaps(pool);
    (host_subnets.iter().any(is_near) && subnet_prefix > pool.prefix()).then_some(pool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_replaced_only_for_a_host_near_its_start() {
        for (own, prefix, is_replaced) in [
            ("10.0.0.0/24", 24, true),
            ("10.15.0.2/32", 24, true),
            ("10.0.0.0/24", 9, false),
            ("10.0.0.0/8", 24, false),
            ("10.114.0.0/20", 24, false),
            ("192.168.0.0/24", 24, false),
        ] {
            let pool = replacement(&[own.parse().unwrap()], prefix);
            assert_eq!(pool.is_some(), is_replaced, "{own}");
        }
    }
}
