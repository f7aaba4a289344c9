//! The access checks that need no IO.
//!
//! A request must pass the checks of all routes in its group. Otherwise a canary without a login
//! would expose the site.

use std::net::IpAddr;

use tokio::time::Instant;

use crate::failure::Failure;
use crate::limits::network;
use crate::routing::group::Group;
use crate::routing::rate::Limiter;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access {
    Allowed,
    NeedsHttps,
}

/// Checks the client's address and scheme.
pub(super) fn check(group: &Group, client: IpAddr, secure: bool) -> Result<Access, Failure> {
    let routes = || group.members.iter().map(|member| &member.route);
    let mut lists = routes()
        .map(|route| &route.allow)
        .filter(|list| !list.is_empty());

    if !lists.all(|list| list.iter().any(|range| range.contains(client))) {
        Err(Failure::Forbidden)
    } else if !secure && routes().any(|route| route.https) {
        Ok(Access::NeedsHttps)
    } else {
        Ok(Access::Allowed)
    }
}

/// Counts a request toward each different rate of the group.
pub(super) fn count(group: &Group, client: IpAddr, limiter: &Limiter) -> Result<(), Failure> {
    let rates = || group.members.iter().filter_map(|member| member.route.rate);
    for (index, rate) in rates().enumerate() {
        if rates().take(index).any(|earlier| earlier == rate) {
            continue;
        }

        let key = (&group.host, &group.path, network(client));
        if let Err(wait) = limiter.admit(key, rate, Instant::now()) {
            let seconds = wait.as_nanos().div_ceil(1_000_000_000);
            return Err(Failure::RateLimited(seconds.try_into().unwrap_or(u32::MAX)));
        }
    }
    Ok(())
}

pub(super) fn needs_login(group: &Group) -> bool {
    let mut members = group.members.iter();
    members.any(|member| member.users.is_some() || member.authenticator.is_some())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::routing::group::Member;
    use crate::table::{Cidr, Rate, Route};

    fn group(routes: [&Route; 2]) -> Group {
        let members = routes.map(|route| Member {
            route: route.clone(),
            ..Member::default()
        });
        Group::new(String::new(), String::new(), members.into())
    }

    #[test]
    fn the_strictest_route_of_a_group_decides() {
        let (inside, outside) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let open = Route::default();
        let https = Route {
            https: true,
            ..Route::default()
        };
        let office = Route {
            allow: vec![Cidr {
                address: inside,
                prefix: 32,
            }],
            ..Route::default()
        };

        for (routes, client, secure, expected) in [
            ([&open, &open], outside, false, Ok(Access::Allowed)),
            ([&open, &https], outside, false, Ok(Access::NeedsHttps)),
            ([&open, &https], outside, true, Ok(Access::Allowed)),
            ([&open, &office], inside, false, Ok(Access::Allowed)),
            ([&open, &office], outside, true, Err(Failure::Forbidden)),
            ([&https, &office], outside, false, Err(Failure::Forbidden)),
        ] {
            assert_eq!(check(&group(routes), client, secure), expected);
        }
    }

    #[test]
    fn a_shared_rate_counts_once_for_each_ipv6_network() {
        let rate = Some(Rate {
            interval: Duration::from_hours(1),
            burst: 2,
        });
        let route = Route {
            rate,
            ..Route::default()
        };
        let (group, limiter) = (group([&route, &route]), Limiter::default());

        let clients = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8:1::1"];
        let admitted =
            clients.map(|client| count(&group, client.parse().unwrap(), &limiter).is_ok());
        assert_eq!(admitted, [true, true, false, true]);
    }
}
