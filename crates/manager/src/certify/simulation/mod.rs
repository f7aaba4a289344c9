//! Seeded simulations of orders, failures and renewals. The models also check invariants in every step.

mod ca;
mod world;

use std::time::Duration;

use rand::{RngExt, seq::IndexedRandom as _};
use shoal_acme::ChallengeKind;

use self::{
    ca::{LIFE, Status},
    world::{Dns, World},
};
use super::schedule::{DAY, HOUR};

const MINUTE: Duration = Duration::from_mins(1);
const HOST: &str = "a.example.com";

#[test]
fn certificates_arrive_and_stay_valid_after_any_faults() {
    inject_random_faults(0..10);
}

mod seeds_slow {
    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn certificates_stay_valid_with_further_seeds() {
        super::inject_random_faults(10..40);
    }
}

fn inject_random_faults(seeds: std::ops::Range<u64>) {
    let hosts = [
        HOST,
        "b.example.com",
        "c.example.com",
        "*.example.org",
        "a.test",
    ];
    let records = [
        Dns::Routers,
        Dns::Missing,
        Dns::Elsewhere,
        Dns::Nat,
        Dns::Firewall,
    ];
    for seed in seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        // Half of the runs have no DNS provider, and therefore no wildcard.
        let mut hosts = hosts;
        if seed % 2 == 0 {
            world.update_settings(|acme| "cloudflare,secret=token".clone_into(&mut acme.dns));
        } else {
            hosts[3] = "d.example.org";
        }
        for host in hosts {
            let dns = *records.choose(&mut world.rng).unwrap();
            world.add_route(host, dns);
        }
        world.leader_deaths = 0.2;
        for _ in 0..40 {
            let host = *hosts.choose(&mut world.rng).unwrap();
            let dns = *records.choose(&mut world.rng).unwrap();
            match world.rng.random_range(0..6) {
                0 => world.ca.is_down = world.rng.random_bool(0.3),
                1 => world.change_leader(),
                2 => {
                    world
                        .ca
                        .limits
                        .insert(host.to_owned(), world.now.after(2 * HOUR));
                }
                3 => {
                    world.remove_route(host);
                    world.run(MINUTE);
                    world.add_route(host, dns);
                }
                _ => {
                    world.dns.insert(host.to_owned(), dns);
                }
            }
            let seconds = 1 << world.rng.random_range(0..11);
            world.run(Duration::from_secs(seconds));
        }
        world.ca.is_down = false;
        for dns in world
            .dns
            .values_mut()
            .filter(|dns| [Dns::Missing, Dns::Elsewhere].contains(dns))
        {
            *dns = Dns::Routers;
        }
        world.run(3 * DAY);
        for host in &hosts[..4] {
            // No certificate is lost with a leader.
            assert_eq!(world.ca.issued(host), 1, "{host}: {:?}", world.record(host));
        }
        for _ in 0..60 {
            assert!(hosts.iter().all(|host| world.is_valid(host)));
            world.run(DAY);
        }
        assert!(hosts[..4].iter().all(|host| world.ca.issued(host) == 3));
        assert_eq!(world.ca.orders_of("a.test").count(), 0);
    }
}

#[test]
fn a_wrong_record_is_explained_blocks_no_other_name_and_needs_no_command_after_its_fix() {
    let mut world = World::new(0);
    world.add_route(HOST, Dns::Missing);
    world.add_route("b.example.com", Dns::Routers);
    world.run(DAY);
    assert!(world.is_valid("b.example.com"));
    assert!(
        world
            .error(HOST)
            .starts_with("a.example.com does not resolve")
    );
    assert_eq!(world.ca.orders_of(HOST).count(), 0);

    world.dns.insert(HOST.to_owned(), Dns::Elsewhere);
    world.run(DAY);
    assert!(world.error(HOST).contains("points to 192.0.2.1"));
    // After 0, 15, 45, 105, 225, 465 and 945 minutes.
    assert_eq!(world.ca.orders_of(HOST).count(), 7);

    world.dns.insert(HOST.to_owned(), Dns::Routers);
    world.run(2 * MINUTE);
    assert!(world.is_valid(HOST) && world.error(HOST).is_empty());
    let version = world.state.version();
    world.run(HOUR / 2);
    assert_eq!(world.state.version(), version);
}

#[test]
fn the_challenges_alternate_and_an_update_ends_the_backoff() {
    let mut world = World::new(0);
    world.add_route(HOST, Dns::Firewall);
    world.run(10 * MINUTE);
    assert_eq!(world.error(HOST), "the validation failed");
    world.update_settings(|_| {});
    world.run(MINUTE);
    assert!(world.is_valid(HOST));
    let challenges: Vec<_> = world
        .ca
        .orders
        .iter()
        .map(|order| order.challenge)
        .collect();
    assert_eq!(challenges, [ChallengeKind::Http, ChallengeKind::TlsAlpn]);
}

#[test]
fn a_rate_limit_outlasts_leaders_and_updates_but_not_a_change_of_the_ca() {
    for changes_ca in [false, true] {
        let mut world = World::new(0);
        world
            .ca
            .limits
            .insert(HOST.to_owned(), world.now.after(2 * DAY));
        world.add_route(HOST, Dns::Routers);
        world.run(MINUTE);
        world.ca.limits.clear();
        world.change_leader();
        let directory = if changes_ca {
            "https://ca.test/dir"
        } else {
            ""
        };
        world.update_settings(|acme| directory.clone_into(&mut acme.directory));
        world.run(DAY);
        assert_eq!(world.is_valid(HOST), changes_ca);
        world.run(DAY + MINUTE);
        assert!(world.is_valid(HOST));
    }
}

#[test]
fn renewal_follows_the_cas_window_or_else_two_thirds_of_the_life() {
    let mut world = World::new(0);
    world.add_route(HOST, Dns::Routers);
    world.run(MINUTE);
    let issued = |world: &World| world.record(HOST).unwrap().issued.clone().unwrap();
    let first = issued(&world);
    assert_eq!(first.not_after.since(first.renew_at), LIFE / 3);
    world.run((LIFE / 2).saturating_sub(HOUR));
    assert_eq!(world.ca.issued(HOST), 1);
    world.run(DAY + 2 * HOUR);
    assert_eq!(world.ca.issued(HOST), 2);
    world.ca.revoked.push(issued(&world).certified.chain);
    world.run(7 * HOUR);
    assert_eq!(world.ca.issued(HOST), 3);

    world.ca.is_down = true;
    world.run(LIFE.saturating_sub(2 * DAY));
    assert!(world.is_valid(HOST));
    assert_eq!(world.error(HOST), "the CA is down");
    world.ca.is_down = false;
    world.run(10 * MINUTE);
    assert_eq!((world.ca.issued(HOST), world.error(HOST)), (4, ""));
    assert!(
        world
            .ca
            .orders
            .iter()
            .all(|order| order.status != Status::Pending)
    );
}

#[test]
fn a_removed_routes_certificate_stays_until_it_expires() {
    let mut world = World::new(0);
    for _ in 0..10 {
        world.add_route(HOST, Dns::Routers);
        world.run(HOUR);
        world.remove_route(HOST);
        world.run(HOUR);
    }
    world.run(LIFE.saturating_sub(DAY));
    assert!(world.is_valid(HOST));
    world.run(DAY);
    assert_eq!((world.record(HOST), world.ca.orders.len()), (None, 1));
}

#[test]
fn a_wildcard_waits_for_a_dns_provider() {
    let mut world = World::new(0);
    world.add_route("*.example.com", Dns::Missing);
    world.run(DAY);
    assert!(world.error("*.example.com").contains("--acme-dns"));
    world.update_settings(|acme| "cloudflare,secret=token".clone_into(&mut acme.dns));
    world.run(MINUTE);
    assert!(world.is_valid("*.example.com"));
}

#[test]
fn new_eab_credentials_register_a_new_account() {
    let mut world = World::new(0);
    for (host, set, expected) in [("a", "one", "one"), ("b", "two", "two"), ("c", "", "two")] {
        let host = format!("{host}.example.com");
        world.update_settings(|acme| set.clone_into(&mut acme.eab_key_id));
        world.add_route(&host, Dns::Routers);
        world.run(MINUTE);

        let keys = &world.state.cluster().unwrap().extensions.router_keys;
        assert_eq!(
            keys.account.as_ref().unwrap().eab_key_id.as_deref(),
            Some(expected)
        );
        assert!(world.is_valid(&host));
    }
}

fn with_provider() -> World {
    let mut world = World::new(0);
    world.update_settings(|acme| "cloudflare,secret=token".clone_into(&mut acme.dns));
    world
}

fn challenges(world: &World) -> Vec<ChallengeKind> {
    world
        .ca
        .orders
        .iter()
        .map(|order| order.challenge)
        .collect()
}

#[test]
fn a_name_that_the_ca_cannot_reach_is_validated_and_renewed_by_dns() {
    use ChallengeKind::{Dns as Txt, Http};
    for (dns, expected) in [
        (Dns::Routers, vec![Http, Http]),
        (Dns::Private, vec![Http, Txt, Txt]),
        (Dns::Elsewhere, vec![Http, Txt, Txt]),
        (Dns::Missing, vec![Txt, Txt]),
    ] {
        let mut world = with_provider();
        world.add_route(HOST, dns);
        world.run(MINUTE);
        assert!(world.is_valid(HOST), "{dns:?}");

        world.change_leader();
        world.run(LIFE * 3 / 4);
        assert_eq!(challenges(&world), expected, "{dns:?}");
    }
}

#[test]
fn a_name_outside_the_providers_zones_still_gets_the_other_challenges() {
    let (mut world, host) = (with_provider(), "a.other.example");
    world.add_route(host, Dns::Firewall);
    world.run(MINUTE);
    assert_eq!(
        world.error(host),
        "the validation failed; in the next order, no such zone"
    );

    world.run(HOUR);
    assert!(world.is_valid(host));
    assert_eq!(challenges(&world)[2..], [ChallengeKind::TlsAlpn]);
}

#[test]
fn a_wildcard_serves_its_hosts_for_as_long_as_it_has_a_route() {
    let (wildcard, earlier, deeper) = ("*.example.com", "b.example.com", "x.a.example.com");
    let served = |world: &World, host: &str| {
        super::host_tls(&world.state, host, None)
            .certificate
            .unwrap()
    };
    let mut world = with_provider();
    world.add_route(earlier, Dns::Routers);
    world.run(DAY);
    for host in [wildcard, HOST, deeper] {
        world.add_route(host, Dns::Routers);
    }

    world.run(2 * LIFE);
    for (host, orders) in [(HOST, 0), (earlier, 1)] {
        assert_eq!(served(&world, host), served(&world, wildcard));
        assert_eq!(world.ca.orders_of(host).count(), orders);
    }
    assert!(world.is_valid(deeper));

    world.remove_route(wildcard);
    let meanwhile = served(&world, HOST);
    world.run(MINUTE);
    assert!(world.is_valid(HOST));
    assert_ne!(served(&world, HOST), meanwhile);
}

#[test]
fn a_failing_wildcard_does_not_block_its_hosts() {
    for was_issued in [false, true] {
        let mut world = with_provider();
        world.add_route("*.example.com", Dns::Routers);
        world.add_route(HOST, Dns::Routers);
        if was_issued {
            world.run(MINUTE);
        }

        world.update_settings(|acme| acme.dns.clear());
        world.run(if was_issued { LIFE * 9 / 10 } else { MINUTE });
        assert!(world.is_valid(HOST));
    }
}

#[test]
fn a_deployment_ends_the_backoff_within_limits() {
    let mut world = World::new(0);
    world.add_route(HOST, Dns::Private);
    world.run(MINUTE);
    assert!(world.retry(HOST));
    world.run(DAY);

    // After many failures, retries are 15 minutes apart.
    assert!(world.retry(HOST));
    world.run(10 * MINUTE);
    assert!(!world.retry(HOST));
    world.dns.insert(HOST.to_owned(), Dns::Routers);
    world.run(10 * MINUTE);
    assert!(world.retry(HOST));
    world.run(MINUTE);
    assert!(world.is_valid(HOST));

    let limited = "b.example.com";
    world
        .ca
        .limits
        .insert(limited.to_owned(), world.now.after(DAY));
    world.add_route(limited, Dns::Routers);
    world.run(HOUR);
    assert!(!world.retry(limited));
}
