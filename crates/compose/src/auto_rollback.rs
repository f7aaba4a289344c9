//! A project's `x-auto-rollback`, which is a boolean or a mapping of options.

use shoal_api_types::convert::AutoRollback;

use super::{fault::Faults, node::Node, values::Feature};

impl Feature {
    /// Returns the value of the service label.
    pub fn label(&self) -> Option<String> {
        let Self::On(options) = self else { return None };
        let options: Vec<String> = options
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        Some(if options.is_empty() {
            "true".to_owned()
        } else {
            options.join(",")
        })
    }
}

pub(super) fn rollback_rule(node: &Node) -> Result<Feature, Faults> {
    let rule = Feature::parse(node, "{error_rate: 5%}")?;
    if let Some(label) = rule.label() {
        let parsed = label.parse::<AutoRollback>();
        parsed.map_err(|error| node.fault(format!("is not valid: {error}")))?;
    }
    Ok(rule)
}
