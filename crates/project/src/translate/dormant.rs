//! Keeps a service private whose Traefik labels created no route in release 0.4.0.
//!
//! Later releases understand more labels, but an upgrade must not publish such a service.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    convert::traefik::{self, project::Member},
    wire::ServiceSpec,
};
use shoal_compose::Loaded;
use shoal_types::spec::Route;

use crate::model::{existing::Existing, spec, stack::Stack};

const FIX: &str = "it runs without one, and these labels would publish it. If you intend that, move them to deploy.labels";

/// Returns whether release 0.4.0 ignores the Traefik labels of the service's container.
pub(crate) fn has_newer_labels(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| traefik::routes_before_changes(&container.labels).is_err())
}

pub(crate) fn is_dormant(spec: &ServiceSpec) -> bool {
    spec::routes(spec).is_empty() && has_newer_labels(spec)
}

fn routes(member: &Member) -> Vec<Route> {
    if member.fault.is_some() || !member.own_routes.is_empty() {
        return Vec::new();
    }
    traefik::routes(&member.labels).unwrap_or_default()
}

/// Withholds the routes of dormant services, except for the project's logins and what they protect.
/// The cluster could refuse any other login, and with it the deployment.
pub(crate) fn withhold(
    members: &mut BTreeMap<String, Member>,
    loaded: &Loaded,
    existing: &Existing,
) {
    let logins: BTreeSet<(String, u16)> = members
        .values()
        .flat_map(routes)
        .filter_map(|route| route.proxy.forward_auth)
        .map(|auth| (auth.service, auth.port))
        .filter(|(name, port)| {
            let served = members.get(name).map(routes).unwrap_or_default();
            !served.is_empty() && served.iter().all(|route| route.port == *port)
        })
        .collect();

    for (name, member) in members {
        let service = &loaded.project.services.0[name];
        if traefik::has_any(&service.deploy.labels)
            || traefik::routes_before_changes(&service.labels).is_ok()
        {
            continue;
        }

        let routes = routes(member);
        let belongs_to_login = |route: &Route| match &route.proxy.forward_auth {
            Some(auth) => logins.contains(&(auth.service.clone(), auth.port)),
            None => logins.contains(&(name.clone(), route.port)),
        };
        match existing.service(&Stack(&loaded.name).scope(name)) {
            Some(current) if is_dormant(&current.spec) && !routes.iter().all(belongs_to_login) => {
                member.notes.clear();
                member.fault = Some(FIX.to_owned());
            }
            None if routes
                .iter()
                .any(|route| route.proxy.forward_auth.is_none()) =>
            {
                member.notes.push(format!(
                    "The Traefik labels of {name} publish it without a login"
                ));
            }
            _ => {}
        }
    }
}
