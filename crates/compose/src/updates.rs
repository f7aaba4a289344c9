//! A project's `x-updates`, which is a boolean or a mapping of options.

use shoal_types::object::UpdatePolicy;

use super::{fault::Faults, node::Node, values::Feature};

pub(super) fn update_policy(node: &Node) -> Result<Feature, Faults> {
    let updates = Feature::parse(node, "{min-age: 3d}")?;
    if let Some(options) = updates.options() {
        UpdatePolicy::parse(options)
            .map_err(|(key, fix)| node.get(key).unwrap_or(node).fault(fix).under(key))?;
    }
    Ok(updates)
}
