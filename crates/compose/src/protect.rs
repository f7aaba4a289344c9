//! A volume's `x-protect`, which is a boolean or a mapping of options.

use shoal_api_types::wire::Map;
use shoal_types::spec::Protect;

use super::{fault::Faults, field::Field, node::Node, values::Feature};

/// The options, or `None` if the volume requests no protection.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Protection(Option<Map>);

impl Protection {
    /// Returns the volume labels that carry the options.
    pub fn labels(&self) -> Map {
        let Some(options) = &self.0 else {
            return Map::new();
        };
        options
            .iter()
            .map(|(option, value)| (format!("{}.{option}", Protect::LABEL), value.clone()))
            .chain([(Protect::LABEL.to_owned(), "true".to_owned())])
            .collect()
    }
}

impl Field for Protection {
    fn read(node: &Node) -> Result<Self, Faults> {
        let protection = Self(Feature::parse(node, "{copies: 3}")?.options().cloned());
        Protect::from_labels(&protection.labels())
            .map_err(|error| node.fault(format!("is not valid: {error}")))?;
        Ok(protection)
    }

    fn write(&self) -> Node {
        match &self.0 {
            Some(options) if !options.is_empty() => options.write(),
            short => short.is_some().write(),
        }
    }
}

/// Warns about a top-level `x-protect`, unless it may be the anchor of a volume's settings.
pub(crate) fn warn_of_top_level(project: &crate::Project, report: &mut crate::Report) {
    let is_used = project
        .volumes
        .values()
        .any(|volume| volume.protect != Protection::default());
    if !is_used && project.write().get("x-protect").is_some() {
        report.warning_at(
            &["x-protect"],
            "has no effect: put x-protect on a volume in the top-level volumes",
        );
    }
}
