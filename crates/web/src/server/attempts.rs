//! Limits the sign-in attempts of each client.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The unsuccessful attempts that a client has in each [`WINDOW`].
pub(super) const MAX_ATTEMPTS: u32 = 20;
const WINDOW: Duration = Duration::from_mins(1);
const MAX_CLIENTS: usize = 10_000;

#[derive(Default)]
pub(super) struct Attempts(Mutex<HashMap<IpAddr, (Instant, u32)>>);

impl Attempts {
    /// Counts an attempt, and returns whether it may proceed.
    pub(super) fn admit(&self, client: IpAddr, now: Instant) -> bool {
        let (mut clients, client) = (self.0.lock(), network(client));
        // Refusing new clients instead would let anyone with many addresses lock the team out.
        if clients.len() >= MAX_CLIENTS && !clients.contains_key(&client) {
            clients.clear();
        }

        let (since, count) = clients.entry(client).or_insert((now, 0));
        if now >= *since + WINDOW {
            (*since, *count) = (now, 0);
        }
        let is_admitted = *count < MAX_ATTEMPTS;
        *count += u32::from(is_admitted);
        is_admitted
    }

    /// Takes back an attempt that has succeeded, because a whole office may share one address.
    pub(super) fn forgive(&self, client: IpAddr) {
        if let Some((_, count)) = self.0.lock().get_mut(&network(client)) {
            *count = count.saturating_sub(1);
        }
    }
}

/// One IPv6 client has a whole /64.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_a_limited_number_of_attempts_each_minute() {
        let (attempts, start) = (Attempts::default(), Instant::now());
        let admit = |address: &str, now| attempts.admit(address.parse().unwrap(), now);
        for host in 0..MAX_ATTEMPTS {
            assert!(admit(&format!("2001:db8::{host}"), start));
        }

        assert!(!admit("2001:db8::ffff", start));
        assert!(admit("2001:db8:1::1", start));
        assert!(admit("2001:db8::1", start + WINDOW));
    }
}
