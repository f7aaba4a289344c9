//! Routes (rtnetlink(7), `linux/rtnetlink.h`).

use std::net::{IpAddr, Ipv6Addr};

use libc::{
    RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY, RTA_TABLE, RTM_DELROUTE,
    RTM_GETROUTE, RTM_NEWROUTE,
};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMetric, RouteProtocol, RouteScope, RouteType,
};

use super::{
    Batch, KernelError, Net, Received, Socket,
    ip::{parse, parse_or_zero},
};

/// The protocol number that marks Shoal's routes in `ip route`. Numbers from 20 up are available to programs.
pub(super) const RTPROT_SHOAL: RouteProtocol = RouteProtocol::Other(83);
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
        self.route(RTPROT_SHOAL, RTM_NEWROUTE, flags, wanted);
    }

    /// Adds a route as `ip route replace` does: its gateway must be on the link, and it is not marked as Shoal's.
    pub(crate) fn add_plain_route(&mut self, wanted: Route) {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        self.route(RouteProtocol::Boot, RTM_NEWROUTE, flags, wanted);
    }

    /// Adds a route, and fails with EEXIST if the destination already has one.
    pub(crate) fn add_first_route(&mut self, wanted: Route) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        self.route(RTPROT_SHOAL, RTM_NEWROUTE, flags, wanted);
    }

    pub(crate) fn delete_route(&mut self, unwanted: Route) {
        self.route(RTPROT_SHOAL, RTM_DELROUTE, 0, unwanted);
    }

    fn route(&mut self, owner: RouteProtocol, kind: u16, flags: u16, route: Route) {
        let verb = if kind == RTM_DELROUTE { "delete " } else { "" };
        let label = format!("{verb}route to {}", route.to);
        let mut header = RouteHeader::default();
        header.address_family = route.to.addr.into();
        header.destination_prefix_length = route.to.prefix;
        header.kind = RouteType::from(route.kind as u8);
        // Tables over 255 do not fit the header; the attribute holds the number in any case.
        header.table = u8::try_from(route.table).unwrap_or(0);
        // A deletion matches the route regardless of its scope and creator.
        (header.scope, header.protocol) = match (kind, route.kind, route.via) {
            (RTM_DELROUTE, ..) => (RouteScope::Nowhere, RouteProtocol::Unspec),
            (_, RouteKind::Unicast, None) => (RouteScope::Link, owner),
            (_, RouteKind::Local, _) => (RouteScope::Host, owner),
            _ => (RouteScope::Universe, owner),
        };
        let is_on_link = route.via.is_some() && owner == RTPROT_SHOAL;
        header.flags.set(RouteFlags::OnLink, is_on_link);

        self.request(label, kind, flags, header).put([
            RouteAttribute::Destination(route.to.addr.into()),
            RouteAttribute::Table(route.table),
            RouteAttribute::Priority(route.metric),
        ]);
        if let Some(via) = route.via {
            self.put([RouteAttribute::Gateway(via.into())]);
        }
        if let Some(interface) = route.interface {
            self.put([RouteAttribute::Oif(interface)]);
        }
        if let Some(source) = route.source {
            self.put([RouteAttribute::PrefSource(source.into())]);
        }
        if let Some(mtu) = route.mtu {
            self.put([RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])]);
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
    let header = RouteHeader::parse(&answer.payload).ok()?;
    let attrs = answer.attrs(12);
    let ours = header.protocol == RTPROT_SHOAL;
    let kind = match header.kind {
        RouteType::Unicast => RouteKind::Unicast,
        RouteType::Local if ours => RouteKind::Local,
        RouteType::BlackHole => RouteKind::Blackhole,
        RouteType::Unreachable => RouteKind::Unreachable,
        RouteType::Prohibit => RouteKind::Prohibit,
        _ => return None,
    };
    let route = Route {
        kind,
        to: Net {
            addr: parse_or_zero(header.address_family.into(), attrs.get(RTA_DST))?,
            prefix: header.destination_prefix_length,
        },
        via: attrs.get(RTA_GATEWAY).and_then(parse),
        // The kernel may report the loopback interface for a route that drops packets.
        interface: attrs.u32(RTA_OIF).filter(|_| kind < RouteKind::Blackhole),
        source: attrs.get(RTA_PREFSRC).and_then(parse),
        table: attrs.u32(RTA_TABLE).unwrap_or_else(|| header.table.into()),
        metric: attrs.u32(RTA_PRIORITY).unwrap_or(0),
        mtu: attrs.nested(RTA_METRICS).u32(RTAX_MTU),
    };
    Some((route, ours))
}
