//! Lists whose order has no meaning. Clients and releases sort them differently, and that alone must not replace tasks.

use serde_json::Value;

use crate::json::{number, text};

/// Returns a sort key, and a form in which equal items are equal.
type Normalize = fn(&Value) -> (String, String);

const LISTS: [(&str, Normalize); 3] = [
    ("/TaskTemplate/ContainerSpec/Env", variable),
    ("/TaskTemplate/ContainerSpec/Hosts", host),
    ("/EndpointSpec/Ports", port),
];

/// Keeps the order of the spec `old` for each list of `new` that has the same items.
pub(super) fn keep(old: &Value, new: &mut Value) {
    for (pointer, normalize) in LISTS {
        let sorted = |list: &Value| {
            let items = list.as_array().into_iter().flatten();
            let mut items: Vec<_> = items.map(normalize).collect();
            items.sort_by(|a, b| a.0.cmp(&b.0));
            items
        };
        if let (Some(old), Some(new)) = (old.pointer(pointer), new.pointer_mut(pointer))
            && sorted(old) == sorted(new)
        {
            new.clone_from(old);
        }
    }
}

fn variable(entry: &Value) -> (String, String) {
    (entry.to_string(), String::new())
}

/// The order of the addresses of one name matters.
fn host(line: &Value) -> (String, String) {
    let line = line.as_str().unwrap_or_default();
    let (addr, name) = line.split_once(' ').unwrap_or((line, ""));
    (name.to_owned(), addr.to_owned())
}

fn port(port: &Value) -> (String, String) {
    let word = |key, default| {
        Some(text(port, key))
            .filter(|word| !word.is_empty())
            .unwrap_or(default)
    };
    let (protocol, mode) = (word("/Protocol", "tcp"), word("/PublishMode", "ingress"));
    let [published, target] = ["/PublishedPort", "/TargetPort"].map(|key| number(port, key));
    (
        format!("{published}:{target}/{protocol} {mode}"),
        String::new(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_lists_with_the_same_meaning_keep_their_order() {
        let spec = |env: [&str; 2], hosts: [&str; 3], ports: [u16; 2]| {
            json!({
                "TaskTemplate": {"ContainerSpec": {"Env": env, "Hosts": hosts}},
                "EndpointSpec": {"Ports": ports.map(|port| json!({"TargetPort": port}))},
            })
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
