//! Services with routes, and the check that each host has one owner.

use std::{sync::Arc, time::Duration};

use rand::{RngExt, rngs::StdRng};
use shoal_raft_store::State;
use shoal_types::{
    object::Service,
    spec::{Route, ServiceSpec},
};

const STACK: &str = "com.docker.stack.namespace";
const HOSTS: [&str; 5] = ["a.test", "x.a.test", "*.a.test", "b.test", "c.test"];
/// The names that clients request.
const NAMES: [&str; 4] = ["a.test", "x.a.test", "b.test", "c.test"];

/// Puts a new service into a stack, and changes the routes of a service at random.
pub(crate) fn edit(spec: &mut ServiceSpec, rng: &mut StdRng) {
    let stack = format!("stack{}", rng.random_range(0..2));
    spec.labels.entry(STACK.to_owned()).or_insert(stack);
    if !spec.extensions.routes.is_empty() && rng.random() {
        return;
    }
    let routes = (0..rng.random_range(0..3)).map(|number: u32| Route {
        name: number.to_string(),
        host: HOSTS[rng.random_range(0..HOSTS.len())].to_owned(),
        path: format!("/{}/{number}", spec.name),
        port: rng.random_range(80..82),
        drain: Some(Duration::from_secs(rng.random_range(1..8))),
        ..Route::default()
    });
    spec.extensions.routes = routes.collect();
}

/// Returns a description of the violation, if routes of two stacks match one name.
pub(crate) fn shared_host(state: &State) -> Option<String> {
    NAMES.iter().find_map(|name| {
        let matches = |route: &Route| {
            route.host == *name || (route.host == "*.a.test" && *name == "x.a.test")
        };
        let has_route =
            |service: &&Arc<Service>| service.spec.extensions.routes.iter().any(matches);
        let mut stacks = state
            .services()
            .filter(has_route)
            .map(|service| service.spec.labels.get(STACK));
        let first = stacks.next()?;
        let other = stacks.find(|other| *other != first)?;
        Some(format!("{name} belongs to {first:?} and {other:?}"))
    })
}
