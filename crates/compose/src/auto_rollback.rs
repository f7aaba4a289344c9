//! A project's `x-auto-rollback`, which is a boolean or a mapping of options.

use shoal_api_types::{convert::AutoRollback, wire::Map};

use super::{
    fault::Faults,
    field::Field,
    node::{Data, Node},
    values::driver_options,
};

#[derive(Debug, Clone, Default, PartialEq)]
pub enum RollbackRule {
    #[default]
    Unset,
    /// Overrides an earlier file.
    Off,
    On(Map),
}

impl RollbackRule {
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

impl Field for RollbackRule {
    fn read(node: &Node) -> Result<Self, Faults> {
        if !matches!(node.data, Data::Map(_)) {
            let is_on = bool::read(node).map_err(|_| {
                node.fault("must be true, false or a mapping such as {error_rate: 5%}")
            })?;
            return Ok(if is_on {
                Self::On(Map::new())
            } else {
                Self::Off
            });
        }

        let rule = Self::On(driver_options(node)?);
        let parsed = rule.label().unwrap_or_default().parse::<AutoRollback>();
        parsed.map_err(|error| node.fault(format!("is not valid: {error}")))?;
        Ok(rule)
    }

    fn merge(&mut self, over: Self) {
        match (self, over) {
            (_, Self::Unset) => {}
            (Self::On(options), Self::On(more)) => options.extend(more),
            (rule, over) => *rule = over,
        }
    }

    fn write(&self) -> Node {
        match self {
            Self::On(options) if !options.is_empty() => options.write(),
            short => matches!(short, Self::On(_)).write(),
        }
    }
}
