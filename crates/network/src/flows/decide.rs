//! Decides what happens to each flow of a network. This module is pure.

use std::net::{IpAddr, Ipv4Addr};

use super::Departed;
use crate::{
    model::NetworkState,
    netlink::{Flow, Net, Phase},
    tables::closing::ENDED,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    /// Delete the entry, so that the next packet chooses a backend again.
    Forget,
    /// Answer every further packet with a reset.
    Reset,
}

/// The network in which flows are judged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scene<'a> {
    pub(crate) state: &'a NetworkState,
    /// The IPv4 and the IPv6 address at which published ports arrive.
    pub(crate) uplink: Option<[IpAddr; 2]>,
}

impl Scene<'_> {
    /// Returns the IPv4 address that identifies a container, or `None` outside the network.
    fn container(&self, addr: IpAddr) -> Option<Ipv4Addr> {
        let addr = match addr {
            IpAddr::V4(addr) => addr,
            IpAddr::V6(addr) => self.state.v6()?.v4_of(addr)?,
        };
        let is_inside = Net::from(self.state.subnet).contains(addr.into());
        is_inside.then_some(addr)
    }
}

pub(super) fn verdict(flow: &Flow, departed: &Departed, scene: Scene<'_>) -> Verdict {
    let has_ended = |addr: Ipv4Addr| {
        let survivors = departed.survivors.as_ref();
        departed.ended.contains(&addr) || survivors.is_some_and(|all| !all.contains(&addr))
    };
    let client = scene.container(flow.original.source.ip());
    let server = scene.container(flow.reply.source.ip());

    if flow.mark == ENDED || client.into_iter().chain(server).any(has_ended) {
        // The mark leads the replies to the node at which the client has entered the routing mesh.
        // Overwriting it would send the reset astray, so that node resets the client.
        let has_entered_elsewhere = client.is_none() && ![0, ENDED].contains(&flow.mark);
        return match flow.phase {
            Phase::Open | Phase::ClosedByClient | Phase::ClosedByServer
                if !has_entered_elsewhere =>
            {
                Verdict::Reset
            }
            _ => Verdict::Forget,
        };
    }

    // Nothing is lost if these flows choose again.
    let is_datagrams = flow.phase == Phase::Datagrams;
    let can_move = server.is_some_and(|server| {
        (!flow.is_answered && departed.silent.contains(&server))
            || (is_datagrams && departed.stranded.contains(&server))
    });
    // Each datagram renews the entry, so the flow would never reach the port's next backend.
    let mut uplink = scene.uplink.into_iter().flatten();
    let has_no_backend = is_datagrams && uplink.any(|addr| addr == flow.reply.source.ip());
    if can_move || has_no_backend {
        Verdict::Forget
    } else {
        Verdict::Keep
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{Phase::*, Verdict::*, *};
    use crate::{Driver, ipv6::Prefix, netlink::Tuple};

    const OUTSIDE: [u8; 4] = [192, 0, 2, 9];
    const UPLINK: [u8; 4] = [169, 254, 0, 3];
    const LIVING: [u8; 4] = [10, 0, 1, 5];
    const DEAD: [u8; 4] = [10, 0, 1, 6];
    const STRANDED: [u8; 4] = [10, 0, 1, 7];
    const SILENT: [u8; 4] = [10, 0, 1, 8];

    fn flow(client: impl Into<IpAddr>, server: impl Into<IpAddr>, phase: Phase) -> Flow {
        let client = SocketAddr::new(client.into(), 40_000);
        Flow {
            original: Tuple {
                source: client,
                destination: ([10, 0, 1, 2], 80).into(),
            },
            reply: Tuple {
                source: SocketAddr::new(server.into(), 80),
                destination: client,
            },
            phase,
            is_answered: true,
            mark: 0,
        }
    }

    fn judge(flow: Flow, departed: &Departed) -> Verdict {
        let (subnet, gateway) = ("10.0.1.0/24".parse().unwrap(), [10, 0, 1, 1].into());
        let state = NetworkState {
            ipv6: true,
            ..NetworkState::new("a", subnet, gateway, Driver::Ingress)
        };
        let scene = Scene {
            state: &state,
            uplink: Some([UPLINK.into(); 2]),
        };
        verdict(&flow, departed, scene)
    }

    #[test]
    fn only_the_flows_that_cannot_continue_are_ended() {
        let departed = Departed {
            ended: [DEAD.into()].into(),
            stranded: [STRANDED.into()].into(),
            silent: [SILENT.into()].into(),
            survivors: None,
        };
        let v6 = |network, addr: [u8; 4]| Prefix::of(network).addr(addr.into());
        let marked = |mark, flow| Flow { mark, ..flow };
        let unanswered = |flow| Flow {
            is_answered: false,
            ..flow
        };
        let node = 0xc000_0207;

        for (flow, expected) in [
            (flow(OUTSIDE, LIVING, Open), Keep),
            (flow(LIVING, DEAD, Open), Reset),
            (flow(DEAD, LIVING, Open), Reset),
            (flow(OUTSIDE, DEAD, ClosedByClient), Reset),
            (flow(LIVING, DEAD, ClosedByServer), Reset),
            (flow(LIVING, DEAD, Closed), Forget),
            (flow(OUTSIDE, DEAD, Datagrams), Forget),
            (flow(v6("a", LIVING), v6("a", DEAD), Open), Reset),
            (flow(v6("a", LIVING), v6("other", DEAD), Open), Keep),
            (marked(node, flow(OUTSIDE, DEAD, Open)), Forget),
            (marked(node, flow(DEAD, LIVING, Open)), Reset),
            (marked(ENDED, flow(OUTSIDE, LIVING, Open)), Reset),
            (marked(ENDED, flow(OUTSIDE, LIVING, Closed)), Forget),
            (flow(LIVING, STRANDED, Open), Keep),
            (flow(LIVING, STRANDED, Association), Keep),
            (flow(LIVING, STRANDED, Datagrams), Forget),
            (flow(LIVING, SILENT, Datagrams), Keep),
            (unanswered(flow(LIVING, SILENT, Closed)), Forget),
            (unanswered(flow(OUTSIDE, UPLINK, Datagrams)), Forget),
        ] {
            assert_eq!(judge(flow, &departed), expected, "{flow:?}");
        }
    }

    #[test]
    fn after_a_restart_the_flows_of_unknown_containers_are_ended() {
        let departed = Departed {
            survivors: Some([LIVING.into()].into()),
            ..Departed::default()
        };
        assert_eq!(judge(flow(OUTSIDE, DEAD, Open), &departed), Reset);
        assert_eq!(judge(flow(OUTSIDE, LIVING, Open), &departed), Keep);
        assert_eq!(judge(flow(LIVING, OUTSIDE, Open), &departed), Keep);
    }
}
