//! Keeps a migrated port on the addresses that Docker had opened it on, although no file names them.

use shoal_api_types::{convert::container_options::port_addresses, wire::ServiceSpec};
use shoal_types::spec::ContainerOptions;

/// Has those entries of the option [`OPTION`] that come from Docker.
const LABEL: &str = "shoal-stack.migrated-ports";
const OPTION: &str = "port_addresses";

/// Applies each of the `entries`, such as `0.0.0.0:80:80/tcp`, whose port is open on all addresses.
pub(crate) fn limit(spec: &mut ServiceSpec, entries: &str) {
    let ports = spec
        .ports()
        .iter()
        .filter(|port| !entries.is_empty() && port_addresses(spec, port).is_empty());
    let kept = ports.flat_map(|port| {
        let end = format!(
            ":{}:{}/{}",
            port.published_port,
            port.target_port,
            port.protocol_and_mode().0
        );
        entries
            .split(',')
            .filter(move |entry| entry.ends_with(&end))
    });
    let mut kept: Vec<&str> = kept.collect();
    if kept.is_empty() {
        return;
    }

    // Another order of the ports must not replace the tasks.
    kept.sort_unstable();
    let kept = kept.join(",");
    let all = spec
        .labels
        .entry(format!("{}{OPTION}", ContainerOptions::PREFIX))
        .or_default();
    all.extend((!all.is_empty()).then_some(','));
    all.push_str(&kept);
    spec.labels.insert(LABEL.to_owned(), kept);
}

/// Carries the limits of `old` over to its next version.
pub(crate) fn keep(spec: &mut ServiceSpec, old: &ServiceSpec) {
    if let Some(entries) = old.labels.get(LABEL) {
        limit(spec, entries);
    }
}
