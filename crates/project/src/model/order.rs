//! Lists whose order has no meaning. Clients and releases sort them differently, and that alone must not replace tasks.

use shoal_api_types::wire::ServiceSpec;

/// Keeps the order of the spec `old` for each list of `new` that has the same items.
pub(crate) fn keep(old: &ServiceSpec, new: &mut ServiceSpec) {
    if let (Some(old), Some(new)) = (
        &old.task_template.container_spec,
        &mut new.task_template.container_spec,
    ) {
        keep_list(&old.env, &mut new.env, |variable| {
            (variable.clone(), String::new())
        });
        // The order of the addresses of one name matters.
        keep_list(&old.hosts, &mut new.hosts, |line| {
            let (address, name) = line.split_once(' ').unwrap_or((line, ""));
            (name.to_owned(), address.to_owned())
        });
    }
    if let Some(endpoint) = &mut new.endpoint_spec {
        keep_list(old.ports(), &mut endpoint.ports, |port| {
            let identity = (
                port.published_port,
                port.target_port,
                port.protocol_and_mode(),
            );
            (format!("{identity:?}"), String::new())
        });
    }
}

/// `normalize` returns an item's sort key, and the rest of its meaning. Items with equal keys must keep their order.
fn keep_list<T: Clone>(old: &[T], new: &mut [T], normalize: fn(&T) -> (String, String)) {
    let sorted = |list: &[T]| {
        let mut items: Vec<_> = list.iter().map(normalize).collect();
        items.sort_by(|a, b| a.0.cmp(&b.0));
        items
    };
    if sorted(old) == sorted(new) {
        new.clone_from_slice(old);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_lists_with_the_same_meaning_keep_their_order() {
        let spec = |env: [&str; 2], hosts: [&str; 3], ports: [u16; 2]| {
            crate::tests::typed::<ServiceSpec>(json!({
                "TaskTemplate": {"ContainerSpec": {"Env": env, "Hosts": hosts}},
                "EndpointSpec": {"Ports": ports.map(|port| json!({"TargetPort": port}))},
            }))
        };
        let old = spec(["A=1", "A2=2"], ["::1 a", "::2 a", "::3 b"], [1, 2]);
        let mut same = spec(["A2=2", "A=1"], ["::3 b", "::1 a", "::2 a"], [2, 1]);
        keep(&old, &mut same);
        assert_eq!(same, old);
        let changed = spec(["A2=3", "A=1"], ["::2 a", "::1 a", "::3 b"], [3, 1]);
        let mut kept = changed.clone();
        keep(&old, &mut kept);
        assert_eq!(kept, changed);
    }
}
