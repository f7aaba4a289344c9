//! Compares the networks that a container should be in with the networks that it is currently attached to.

use std::{
    cmp::Reverse,
    net::{IpAddr, Ipv4Addr},
};

use shoal_network::Endpoint;
use shoal_types::object::AttachmentRequest;

use super::{Attachment, Desired, Membership, Run};
use crate::network::model::Member;

impl Run {
    pub fn attachment(&self, membership: &Membership) -> Option<&Attachment> {
        let is_match = |attachment: &&Attachment| {
            let names = [&attachment.network, &attachment.requested_as];
            attachment.number == membership.number && names.contains(&&membership.network)
        };
        self.attachments.iter().find(is_match)
    }
}

/// Returns the desired networks that the container is not attached to yet.
pub(crate) fn missing<'a>(desired: &'a Desired, run: &Run) -> Vec<&'a Membership> {
    let all = desired.networks.iter();
    all.filter(|membership| run.attachment(membership).is_none())
        .collect()
}

/// Returns the attachments that are no longer desired.
pub(crate) fn surplus(desired: &Desired, run: &Run) -> Vec<Attachment> {
    let is_wanted = |attachment: &&Attachment| {
        let mut all = desired.networks.iter();
        all.any(|membership| run.attachment(membership) == Some(*attachment))
    };
    let attachments = run
        .attachments
        .iter()
        .filter(|attachment| !is_wanted(attachment));
    attachments.cloned().collect()
}

/// Returns the IPv4 and IPv6 addresses of these attachments.
pub(crate) fn addresses(attachments: &[Attachment]) -> Vec<IpAddr> {
    let of = |attachment: &Attachment| {
        [
            Some(attachment.addr.into()),
            attachment.addr6.map(IpAddr::V6),
        ]
    };
    attachments.iter().flat_map(of).flatten().collect()
}

fn asked_for<'a>(desired: &'a Desired, attachment: &Attachment) -> Option<&'a Membership> {
    let mut own = desired.networks.iter();
    own.find(|membership| membership.number == attachment.number)
}

/// Sorts the attachments so that the best candidate for the default route comes first.
fn ranked<'a>(desired: &Desired, run: &'a Run) -> Vec<&'a Attachment> {
    let mut attachments: Vec<&Attachment> = run.attachments.iter().collect();
    attachments.sort_by_key(|attachment| {
        let membership = asked_for(desired, attachment);
        (
            attachment.internal,
            Reverse(membership.map_or(0, |own| own.priority)),
            // Replies from published ports need the default route.
            attachment.is_lan && !desired.ports.is_empty(),
        )
    });
    attachments
}

/// Returns the attachment that carries the default route, if it can also carry the published ports.
pub(crate) fn default_route<'a>(desired: &Desired, run: &'a Run) -> Option<&'a Attachment> {
    ranked(desired, run)
        .into_iter()
        .find(|attachment| !attachment.internal)
        .filter(|attachment| !attachment.is_lan)
}

/// Returns the container's addresses, names and ports in one network.
pub(crate) fn member(desired: &Desired, run: &Run, network: &str) -> Member {
    let attachment = run
        .attachments
        .iter()
        .find(|attachment| attachment.network == network);
    let mut own = desired.networks.iter();
    let membership = own.find(|membership| {
        membership.network == network
            || attachment.is_some() && run.attachment(membership) == attachment
    });
    Member {
        container: desired.blueprint.id,
        addr6: match attachment {
            Some(attachment) => attachment.addr6,
            None => membership.and_then(|membership| membership.addr6),
        },
        names: names(
            desired,
            membership.map_or(&[], |membership| &membership.aliases),
        ),
        ports: if default_route(desired, run).is_some_and(|route| route.network == network) {
            run.ports.clone()
        } else {
            Vec::new()
        },
    }
}

/// Builds the request that asks the managers for an address in a swarm network. It asks for `addr` if given, and otherwise for
/// the address that the user specified.
pub(crate) fn address_request(
    desired: &Desired,
    membership: &Membership,
    addr: Option<Ipv4Addr>,
) -> AttachmentRequest {
    AttachmentRequest {
        container: desired.blueprint.id,
        ticket: rand::random(),
        network: membership.network.clone(),
        addr: addr.or(membership.addr),
        names: names(desired, &membership.aliases),
    }
}

/// Returns the container's DNS names, starting with its own name.
pub(crate) fn names(desired: &Desired, aliases: &[String]) -> Vec<String> {
    let blueprint = &desired.blueprint;
    let own = [blueprint.name.clone(), blueprint.id.short().to_owned()];
    let mut names: Vec<String> = own.into_iter().chain(aliases.iter().cloned()).collect();
    names.extend(Some(blueprint.spec.hostname.clone()).filter(|name| !name.is_empty()));
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

pub(crate) fn endpoints(desired: &Desired, run: &Run) -> Vec<Endpoint> {
    let endpoint = |attachment: &Attachment| {
        let asked = asked_for(desired, attachment);
        Endpoint {
            network: attachment.network.clone(),
            addr: attachment.addr,
            number: attachment.number,
            mac: asked.and_then(|asked| asked.mac),
            interface: asked.and_then(|asked| asked.interface.clone()),
            options: asked.map(|asked| asked.options.clone()).unwrap_or_default(),
        }
    };
    ranked(desired, run).into_iter().map(endpoint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standalone::worker::tests::desired;

    fn membership(network: &str, number: u32, aliases: &[&str]) -> Membership {
        Membership {
            network: network.to_owned(),
            name: String::new(),
            links: Vec::new(),
            lookup: crate::standalone::Lookup::Done,
            scope: None,
            number,
            addr: None,
            addr6: None,
            mac: None,
            interface: None,
            options: shoal_network::EndpointOptions::default(),
            priority: 0,
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        }
    }

    fn placed(network: &str, number: u32) -> Attachment {
        Attachment {
            network: network.to_owned(),
            requested_as: String::new(),
            number,
            addr: [10, 0, 0, 2].into(),
            addr6: None,
            internal: false,
            is_lan: false,
        }
    }

    #[test]
    fn others_find_a_container_by_its_name_first_and_by_each_name_once() {
        let aliases = ["web", "c1"].map(str::to_owned);
        let names = names(&desired(1), &aliases);
        assert_eq!(names, ["c1", "010101010101", "web"]);
    }

    #[test]
    fn a_network_that_was_left_and_joined_again_is_another_place() {
        let mut desired = desired(1);
        desired.networks = vec![membership("a", 0, &[]), membership("b", 2, &["web"])];
        let run = Run {
            attachments: vec![placed("a", 0), placed("b", 1)],
            ..Run::default()
        };
        assert_eq!(missing(&desired, &run), [&desired.networks[1]]);
        assert_eq!(surplus(&desired, &run), [placed("b", 1)]);
    }

    #[test]
    fn a_network_of_the_swarm_may_be_called_by_its_name() {
        let mut desired = desired(1);
        desired.networks = vec![membership("front", 0, &["web"])];
        let attachment = Attachment {
            requested_as: "front".to_owned(),
            ..placed("y2b9", 0)
        };
        let run = Run {
            attachments: vec![attachment.clone()],
            ..Run::default()
        };
        assert!(missing(&desired, &run).is_empty() && surplus(&desired, &run).is_empty());
        assert!(
            member(&desired, &run, "y2b9")
                .names
                .contains(&"web".to_owned())
        );
        desired.networks = vec![membership("back", 0, &[])];
        assert_eq!(surplus(&desired, &run), [attachment]);
    }

    #[test]
    fn ports_lead_through_the_first_network_alone() {
        let mut desired = desired(1);
        desired.networks = vec![membership("a", 0, &[]), membership("b", 1, &["web"])];
        let port = crate::blueprint::PortBinding {
            protocol: shoal_types::spec::Protocol::Tcp,
            target: 80,
            host_ip: None,
            published: 8080,
            last: 8080,
        };
        let run = Run {
            attachments: vec![placed("a", 0), placed("b", 1)],
            ports: vec![port.clone()],
            ..Run::default()
        };
        assert_eq!(member(&desired, &run, "a").ports, [port]);
        let other = member(&desired, &run, "b");
        assert!(other.ports.is_empty() && other.names.contains(&"web".to_owned()));
    }

    #[test]
    fn published_ports_take_the_default_route_from_a_lan_unless_it_has_priority() {
        let mut desired = desired(1);
        desired.networks = vec![membership("lan", 0, &[]), membership("b", 1, &[])];
        let lan = Attachment {
            is_lan: true,
            ..placed("lan", 0)
        };
        let run = Run {
            attachments: vec![lan, placed("b", 1)],
            ..Run::default()
        };
        let first = |desired: &Desired| endpoints(desired, &run).remove(0).network;
        assert_eq!(first(&desired), "lan");
        desired.ports.push(crate::blueprint::PortBinding {
            protocol: shoal_types::spec::Protocol::Tcp,
            target: 80,
            host_ip: None,
            published: 8080,
            last: 8080,
        });
        assert_eq!(first(&desired), "b");
        desired.networks[0].priority = 1;
        assert_eq!(first(&desired), "lan");
        assert_eq!(default_route(&desired, &run), None);
    }

    #[test]
    fn a_record_without_a_scope_infers_it_from_the_network() {
        use crate::network::Scope::{Local, Swarm};
        let local_id = "ab".repeat(32);
        for (fields, expected) in [
            (format!(r#""network":"{local_id}""#), Local),
            (r#""network":"backend""#.to_owned(), Swarm),
            (r#""network":"backend","lookup":"Local""#.to_owned(), Local),
            (format!(r#""network":"{local_id}","scope":"Swarm""#), Swarm),
        ] {
            let record = format!(r#"{{"number":0,{fields}}}"#);
            let membership: Membership = serde_json::from_str(&record).unwrap();
            assert_eq!(membership.scope(), expected, "{record}");
        }
    }
}
