//! The enumerated values of a service that dockerd reads in any letter case.

use crate::wire;

/// Converts those values to lower case, in which dockerd also shows them.
pub(crate) fn lower_service_values(spec: &mut wire::ServiceSpec) {
    for port in spec
        .endpoint_spec
        .iter_mut()
        .flat_map(|endpoint| &mut endpoint.ports)
    {
        port.protocol.make_ascii_lowercase();
        port.publish_mode.make_ascii_lowercase();
    }

    let Some(container) = &mut spec.task_template.container_spec else {
        return;
    };
    container.isolation.make_ascii_lowercase();
    for mount in &mut container.mounts {
        mount.kind.make_ascii_lowercase();
        if let Some(options) = &mut mount.bind_options {
            options.propagation.make_ascii_lowercase();
        }
    }
}
