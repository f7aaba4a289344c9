//! Lets the services of a project share Traefik's middlewares, and omit its port label.
//!
//! Only a service's own labels define its routes, so the shared middlewares are copied into them.

use std::collections::BTreeMap;

use shoal_api_types::{
    convert::{
        options,
        traefik::project::{self, Member},
    },
    wire::Map,
};
use shoal_compose::{Loaded, Service};

/// Returns each service with its completed labels. `labels` selects those that the router reads.
pub fn completed(loaded: &Loaded, labels: fn(&Service) -> &Map) -> BTreeMap<String, Member> {
    let services = loaded.project.services.0.iter();
    let mut members: Vec<Member> = services
        .map(|(name, service)| member(name, service, labels(service)))
        .collect();

    project::complete(&mut members);
    members
        .into_iter()
        .map(|member| (member.name.clone(), member))
        .collect()
}

fn member(name: &str, service: &Service, labels: &Map) -> Member {
    let networks = service.networks.0.values().flatten();
    let aliases = networks.flat_map(|network| &network.aliases);
    let exposed = service.expose.0.iter();
    let published = service
        .ports
        .0
        .iter()
        .filter(|port| !port.protocol.eq_ignore_ascii_case("udp"));
    let route_labels =
        options::route_labels(labels).chain(options::route_labels(&service.deploy.labels));

    Member {
        name: name.to_owned(),
        aliases: aliases
            .chain([&service.container_name.0])
            .cloned()
            .collect(),
        exposed: exposed
            .filter_map(|port| port.trim_end_matches("/tcp").parse().ok())
            .min(),
        published: published
            .filter_map(|port| u16::try_from(port.target).ok())
            .min(),
        labels: labels.clone(),
        own_routes: route_labels
            .map(|(_, text)| text)
            .chain(&service.routes.0)
            .cloned()
            .collect(),
        notes: Vec::new(),
        fault: None,
    }
}
