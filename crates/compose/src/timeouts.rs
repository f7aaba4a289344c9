//! A project's `x-timeout`.

use shoal_types::selection::Timeouts;

use super::{
    fault::Faults,
    field::Field,
    node::{Data, Node},
    rehearse::duration,
};

/// A duration for the whole deployment, or a mapping with the keys `deployment` and `step`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TimeoutRule {
    pub timeouts: Timeouts,
    written: Node,
}

impl Field for TimeoutRule {
    fn read(node: &Node) -> Result<Self, Faults> {
        let mut timeouts = Timeouts::default();
        if !matches!(node.data, Data::Map(_)) {
            timeouts.deployment = Some(duration(node)?);
        }

        for entry in node.entries() {
            let limit = match entry.key.as_str() {
                "deployment" => &mut timeouts.deployment,
                "step" => &mut timeouts.step,
                key => {
                    let fault = entry
                        .value
                        .fault("is not an option: use deployment or step");
                    return Err(fault.under(key));
                }
            };
            *limit = Some(duration(&entry.value).map_err(|fault| fault.under(&entry.key))?);
        }
        Ok(Self {
            timeouts,
            written: node.clone(),
        })
    }

    fn write(&self) -> Node {
        self.written.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(yaml: &str) -> Option<[Option<u64>; 2]> {
        let rule = TimeoutRule::read(&Node::parse(yaml).unwrap()).ok()?;
        let Timeouts { deployment, step } = rule.timeouts;
        Some([deployment, step].map(|limit| limit.map(|own| own.as_secs())))
    }

    #[test]
    fn a_duration_limits_the_deployment_and_a_mapping_also_its_steps() {
        assert_eq!(seconds("10m"), Some([Some(600), None]));
        assert_eq!(seconds("{step: 30s}"), Some([None, Some(30)]));
        assert_eq!(
            seconds("{deployment: 1h, step: 1m}"),
            Some([Some(3600), Some(60)])
        );
        for wrong in ["600", "0s", "25h", "{steps: 1m}", "[1m]", "true"] {
            assert_eq!(seconds(wrong), None, "{wrong}");
        }
    }
}
