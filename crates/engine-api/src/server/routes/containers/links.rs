//! Containers of the network `bridge` that find others by names of their own.

use std::collections::BTreeMap;

use super::{find, network_mode};
use crate::engine::ContainerInfo;

/// `CONTAINER[:ALIAS]`: who is found, and by which name.
fn parts(link: &str) -> [&str; 2] {
    let (other, alias) = link.split_once(':').unwrap_or((link, link));
    let alias = alias.rsplit('/').next().unwrap_or(alias);
    [other, alias].map(|name| name.trim_start_matches('/'))
}

/// A link of the container `own` as Docker shows it.
pub(super) fn shown(link: &str, own: &str) -> String {
    let [other, alias] = parts(link);
    format!("/{other}:/{own}/{alias}")
}

/// By which names containers are found by others, `/OTHER/ALIAS`, by their id.
pub(super) fn names(containers: &[ContainerInfo]) -> BTreeMap<String, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for container in containers {
        let request = container.request.as_ref();
        let links = request.and_then(|sent| sent["HostConfig"]["Links"].as_array());
        let Some(links) = links.filter(|_| network_mode(container) == "bridge") else {
            continue;
        };
        for [other, alias] in links.iter().filter_map(|link| link.as_str()).map(parts) {
            if let Ok(other) = find(containers, other) {
                let found = names.entry(other.id.to_string()).or_default();
                found.push(format!("/{}/{alias}", container.name));
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_shown_with_both_names() {
        assert_eq!(shown("db", "web"), "/db:/web/db");
        assert_eq!(shown("/db:/store", "web"), "/db:/web/store");
        assert_eq!(shown("/db:/old/store", "web"), "/db:/web/store");
    }
}
