//! Orders the services of a deployment so that the cluster accepts their routes.

use shoal_api_types::{
    convert::options,
    wire::{Service, ServiceSpec},
};
use shoal_types::spec::{Route, stack_of};

use crate::model::{desired::DesiredService, spec::routes};

/// Moves a service behind the services that still hold one of its routes, because those must first drop the route or get a
/// weight, and behind the services of its `forward-auth=`. `depends_on` takes precedence.
pub fn apply(services: &mut Vec<DesiredService>, existing: &[Service]) {
    let routes = |spec: &ServiceSpec| options::routes(&spec.labels).unwrap_or_default();
    let held: Vec<_> = existing
        .iter()
        .map(|old| (&old.spec.name, routes(&old.spec)))
        .collect();
    let mut ordered = Vec::with_capacity(services.len());
    while !services.is_empty() {
        let is_pending = |name: &String| services.iter().any(|service| service.spec.name == *name);
        let waits_for_route = |service: &DesiredService| {
            let wanted = routes(&service.spec);
            held.iter().any(|(name, old)| {
                **name != service.spec.name && conflict(old, &wanted) && is_pending(name)
            })
        };
        let is_free = |service: &DesiredService| {
            let mut dependencies = service.depends_on.iter();
            !dependencies.any(|other| is_pending(&other.service))
                && !waits_for_route(service)
                && !auth_services(&service.spec).iter().any(is_pending)
        };
        let next = services.iter().position(is_free);
        ordered.push(services.remove(next.unwrap_or(0)));
    }
    *services = ordered;
}

/// Returns the names of the other services that the `forward-auth=` options of `spec` may mean.
fn auth_services(spec: &ServiceSpec) -> Vec<String> {
    let stack = stack_of(&spec.labels).unwrap_or_default();
    routes(spec)
        .into_iter()
        .filter_map(|route| route.proxy.forward_auth)
        .flat_map(|auth| [format!("{stack}_{}", auth.service), auth.service])
        .filter(|name| *name != spec.name)
        .collect()
}

pub fn conflict(held: &[Route], wanted: &[Route]) -> bool {
    held.iter().any(|a| {
        let mut same = wanted
            .iter()
            .filter(|b| a.host == b.host && a.path == b.path);
        same.any(|b| a.weight.is_none() || b.weight.is_none())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_compose::Condition;

    use super::*;
    use crate::{model::desired::Dependency, tests::typed};

    #[test]
    fn a_canary_and_its_dependants_follow_the_service_that_gets_a_weight() {
        let spec =
            |name: &str, route: &str| json!({"Name": name, "Labels": {"shoal.route": route}});
        let order = |old_route: &str| {
            let mut services = Vec::from(
                [
                    ("canary", "a.test:80,weight=1"),
                    ("client", "b.test:80"),
                    ("web", "a.test:80,weight=9"),
                ]
                .map(|(name, route)| DesiredService {
                    spec: typed(spec(name, route)),
                    ..DesiredService::default()
                }),
            );
            services[1].depends_on.push(Dependency {
                service: "canary".to_owned(),
                condition: Condition::Started,
                is_required: true,
            });
            apply(
                &mut services,
                &[typed(json!({"Spec": spec("web", old_route)}))],
            );
            services
                .into_iter()
                .map(|s| s.spec.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(order("a.test:80"), ["web", "canary", "client"]);
        assert_eq!(order("a.test:80,weight=5"), ["canary", "client", "web"]);
    }
}
