//! Matches the platform and the CDI devices of a node against a spec.

use shoal_types::{
    object::Node,
    spec::{Device, Platform, TaskSpec},
};

/// Returns whether `node` has one of an image's platforms. An empty list matches any node.
pub(crate) fn runs_image(node: &Node, platforms: &[Platform]) -> bool {
    let matches = |wanted: &Platform| {
        let (name, os) = (&wanted.architecture, &wanted.os);
        (name.is_empty() || Platform::image_architecture(name) == architecture(node))
            && (os.is_empty() || os.eq_ignore_ascii_case(&node.description.platform.os))
    };
    platforms.is_empty() || platforms.iter().any(matches)
}

/// Returns the node's architecture under the name that images use.
pub(crate) fn architecture(node: &Node) -> String {
    Platform::image_architecture(&node.description.platform.architecture)
}

/// Formats an image's platforms, as in `linux/amd64 or linux/arm64`.
pub(crate) fn platform_names(platforms: &[Platform]) -> String {
    // Attestations have the platform `unknown/unknown`.
    let real = platforms.iter().filter(|platform| platform.os != "unknown");
    let names: Vec<String> = real
        .map(|p| format!("{}/{}", p.os, p.architecture))
        .collect();
    names.join(" or ")
}

/// Returns the names of the CDI devices that each task of the spec needs.
pub(crate) fn cdi_devices(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let devices = spec.extensions.options.devices.iter();
    devices
        .filter(|device| matches!(device, Device::Cdi(_)))
        .map(Device::source)
}

pub(super) fn has_device(node: &Node, name: &str) -> bool {
    node.description.extensions.cdi_devices.contains(name)
}

pub(crate) fn has_devices(node: &Node, spec: &TaskSpec) -> bool {
    cdi_devices(spec).all(|name| has_device(node, name))
}
