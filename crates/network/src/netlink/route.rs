//! Routes (rtnetlink(7), `linux/rtnetlink.h`).

use std::net::{IpAddr, Ipv6Addr};

use super::{
    Batch, KernelError, Net, Received, Socket,
    ip::{family, octets, parse, parse_or_zero},
    message::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE},
};

const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;

const RTNH_F_ONLINK: u32 = 4;
/// The protocol number that marks Shoal's routes in `ip route`. Numbers from 20 up are available to programs.
pub(super) const RTPROT_SHOAL: u8 = 83;
const RTPROT_BOOT: u8 = 3;
/// In a deletion, this matches any scope.
const RT_SCOPE_NOWHERE: u8 = 255;
const RTA_METRICS: u16 = 8;
const RTAX_MTU: u16 = 2;
/// The default metric of an IPv6 route. The kernel replaces 0 with this value.
const IPV6_METRIC: u32 = 1024;
/// The base rank of routes to ::1, which is above that of the loopback interface. Each interface has its own rank, so that
/// the routes do not replace each other.
const LOOPBACK_RANK: u32 = 1024;

pub(crate) const TABLE_MAIN: u32 = 254;
pub(crate) const TABLE_LOCAL: u32 = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RouteKind {
    Unicast = 1,
    /// To this namespace itself.
    Local = 2,
    Blackhole = 6,
    Unreachable = 7,
    Prohibit = 8,
}

/// A route to `to`. An unreachable route has neither a gateway nor an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) kind: RouteKind,
    pub(crate) to: Net,
    pub(crate) via: Option<IpAddr>,
    pub(crate) interface: Option<u32>,
    pub(crate) source: Option<IpAddr>,
    pub(crate) table: u32,
    pub(crate) metric: u32,
    /// The route's MTU, if it is lower than the interface's.
    pub(crate) mtu: Option<u32>,
}

impl Route {
    pub(crate) fn new(to: Net, interface: u32) -> Self {
        Self {
            kind: RouteKind::Unicast,
            to,
            via: None,
            interface: Some(interface),
            source: None,
            table: TABLE_MAIN,
            metric: 0,
            mtu: None,
        }
        .metric(0)
    }

    pub(crate) fn unreachable(to: Net) -> Self {
        Self {
            kind: RouteKind::Unreachable,
            interface: None,
            ..Self::new(to, 0)
        }
    }

    /// Returns the IPv6 equivalent of `route_localnet`. Only replies use this route, because the kernel drops packets that
    /// arrive with the address ::1 before NAT is reversed.
    pub(crate) fn loopback6(interface: u32) -> Self {
        Self {
            kind: RouteKind::Local,
            table: TABLE_LOCAL,
            ..Self::new(Net::host(Ipv6Addr::LOCALHOST), interface)
        }
        .metric(LOOPBACK_RANK + interface)
    }

    pub(crate) fn via(self, gateway: impl Into<IpAddr>) -> Self {
        Self {
            via: Some(gateway.into()),
            ..self
        }
    }

    pub(crate) fn source(self, addr: impl Into<IpAddr>) -> Self {
        Self {
            source: Some(addr.into()),
            ..self
        }
    }

    pub(crate) fn mtu(self, mtu: Option<u32>) -> Self {
        Self { mtu, ..self }
    }

    pub(crate) fn table(self, table: u32) -> Self {
        Self { table, ..self }
    }

    /// Sets the route's rank among routes to the same destination.
    pub(crate) fn metric(self, rank: u32) -> Self {
        let least = if self.to.addr.is_ipv6() {
            IPV6_METRIC
        } else {
            0
        };
        Self {
            metric: least + rank,
            ..self
        }
    }
}

impl Batch {
    pub(crate) fn add_route(&mut self, wanted: Route) {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let label = format!("route to {}", wanted.to);
        self.route(label, RTM_NEWROUTE, flags, wanted);
    }

    /// Adds a route as `ip route replace` does: its gateway must be on the link, and it is not marked as Shoal's.
    pub(crate) fn add_plain_route(&mut self, wanted: Route) {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let label = format!("route to {}", wanted.to);
        self.route_of(RTPROT_BOOT, label, RTM_NEWROUTE, flags, wanted);
    }

    /// Adds a route, and fails with EEXIST if the destination already has one.
    pub(crate) fn add_first_route(&mut self, wanted: Route) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let label = format!("route to {}", wanted.to);
        self.route(label, RTM_NEWROUTE, flags, wanted);
    }

    pub(crate) fn delete_route(&mut self, unwanted: Route) {
        let label = format!("delete route to {}", unwanted.to);
        self.route(label, RTM_DELROUTE, 0, unwanted);
    }

    fn route(&mut self, label: String, kind: u16, flags: u16, route: Route) {
        self.route_of(RTPROT_SHOAL, label, kind, flags, route);
    }

    fn route_of(&mut self, owner: u8, label: String, kind: u16, flags: u16, route: Route) {
        // A deletion matches the route regardless of its scope and creator.
        let (scope, protocol) = match (kind, route.kind, route.via) {
            (RTM_DELROUTE, ..) => (RT_SCOPE_NOWHERE, 0),
            (_, RouteKind::Unicast, None) => (253, owner),
            (_, RouteKind::Local, _) => (254, owner),
            _ => (0, owner),
        };
        let onlink = if route.via.is_some() && owner == RTPROT_SHOAL {
            RTNH_F_ONLINK
        } else {
            0
        };
        // Tables over 255 do not fit the header; the attribute holds the number in any case.
        let table = u8::try_from(route.table).unwrap_or(0);
        let mut fixed = [0; 12];
        fixed[..2].copy_from_slice(&[family(route.to.addr), route.to.prefix]);
        fixed[4..8].copy_from_slice(&[table, protocol, scope, route.kind as u8]);
        fixed[8..].copy_from_slice(&onlink.to_ne_bytes());
        self.message(label, kind, flags, &fixed)
            .attr(1, &octets(route.to.addr))
            .attr_u32(15, route.table)
            .attr_u32(6, route.metric);
        if let Some(via) = route.via {
            self.attr(5, &octets(via));
        }
        if let Some(interface) = route.interface {
            self.attr_u32(4, interface);
        }
        if let Some(source) = route.source {
            self.attr(7, &octets(source));
        }
        if let Some(mtu) = route.mtu {
            self.nest(RTA_METRICS, |b| {
                b.attr_u32(RTAX_MTU, mtu);
            });
        }
    }
}

impl Socket {
    /// Returns the routes of all tables except the kernel's own, each with whether Shoal created it.
    pub(crate) fn routes(&mut self) -> Result<Vec<(Route, bool)>, KernelError> {
        let answers = self.dump("list of routes", RTM_GETROUTE, &[0; 12])?;
        Ok(answers.iter().filter_map(parse_route).collect())
    }
}

fn parse_route(answer: &Received) -> Option<(Route, bool)> {
    let fixed: &[u8] = answer.payload.get(..12)?;
    let attrs = answer.attrs(12);
    let ours = fixed[5] == RTPROT_SHOAL;
    let kind = match fixed[7] {
        1 => RouteKind::Unicast,
        2 if ours => RouteKind::Local,
        6 => RouteKind::Blackhole,
        7 => RouteKind::Unreachable,
        8 => RouteKind::Prohibit,
        _ => return None,
    };
    let route = Route {
        kind,
        to: Net {
            addr: parse_or_zero(fixed[0], attrs.get(1))?,
            prefix: fixed[1],
        },
        via: attrs.get(5).and_then(parse),
        // The kernel may report the loopback interface for a route that drops packets.
        interface: attrs.u32(4).filter(|_| kind < RouteKind::Blackhole),
        source: attrs.get(7).and_then(parse),
        table: attrs.u32(15).unwrap_or_else(|| u32::from(fixed[4])),
        metric: attrs.u32(6).unwrap_or(0),
        mtu: attrs.nested(RTA_METRICS).u32(RTAX_MTU),
    };
    Some((route, ours))
}
