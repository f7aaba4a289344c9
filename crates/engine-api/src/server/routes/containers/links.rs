//! Legacy links (`--link`): aliases that a container on `bridge` has for other containers.

use std::collections::BTreeMap;

use shoal_engine::Snapshot;

use super::endpoints::{network_mode, networks};
use crate::server::backend::Backend;

/// Splits `CONTAINER[:ALIAS]` into the target and its alias.
fn parts(link: &str) -> [&str; 2] {
    let (other, alias) = link.split_once(':').unwrap_or((link, link));
    let alias = alias.rsplit('/').next().unwrap_or(alias);
    [other, alias].map(|name| name.trim_start_matches('/'))
}

/// Formats a link of the container `own` as Docker does.
pub(super) fn shown(link: &str, own: &str) -> String {
    let [other, alias] = parts(link);
    format!("/{other}:/{own}/{alias}")
}

/// Maps the ID of each linked container to its additional names, `/OTHER/ALIAS`.
pub(super) fn names(backend: &Backend, containers: &[Snapshot]) -> BTreeMap<String, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for container in containers {
        let links = container.desired.request["HostConfig"]["Links"].as_array();
        let is_in_bridge = || network_mode(container, &networks(backend, container)) == "bridge";
        let Some(links) = links.filter(|links| !links.is_empty() && is_in_bridge()) else {
            continue;
        };
        for [other, alias] in links.iter().filter_map(|link| link.as_str()).map(parts) {
            if let Ok(other) = backend.engine.find_standalone(other) {
                let found = names.entry(other.to_string()).or_default();
                found.push(format!("/{}/{alias}", container.name()));
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_shown_with_its_target_container_and_its_alias() {
        assert_eq!(shown("db", "web"), "/db:/web/db");
        assert_eq!(shown("/db:/store", "web"), "/db:/web/store");
        assert_eq!(shown("/db:/old/store", "web"), "/db:/web/store");
    }
}
