//! Names what the services of a group require of their node.

use shoal_raft_store::State;

use crate::{
    schedule::{cdi_devices, platform_names, runs_image},
    volumes::users::User,
};

/// Lists the requirements of `users`, if no node meets all of them.
pub(super) fn contradiction(state: &State, users: &[&User<'_>]) -> Option<String> {
    if state
        .nodes()
        .any(|node| users.iter().all(|user| user.request.suits(node)))
    {
        return None;
    }

    let demands = demands(state, users);
    (!demands.is_empty()).then(|| format!("no node meets all constraints: {demands}"))
}

/// Lists the constraints and devices of `users`, and the platforms that exclude a node.
pub(super) fn demands(state: &State, users: &[&User<'_>]) -> String {
    let demands = users.iter().filter_map(|user| {
        let (name, spec) = (&user.service.spec.name, &user.service.spec.task);
        let (mut needs, platforms) = (
            spec.placement.constraints.clone(),
            &spec.placement.platforms,
        );
        if !state.nodes().all(|node| runs_image(node, platforms)) {
            needs.push(format!("the platform {}", platform_names(platforms)));
        }
        needs.extend(cdi_devices(spec).map(|name| format!("the device {name}")));
        (!needs.is_empty()).then(|| format!("{name} needs {}", needs.join(" and ")))
    });
    demands.collect::<Vec<_>>().join("; ")
}
