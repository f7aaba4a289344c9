//! The policy for a service's local volumes.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};

/// Determines where a task runs when the home of its volume is drained or lost. Later variants are stricter.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    IntoStaticStr,
    Display,
)]
#[strum(serialize_all = "kebab-case")]
pub enum VolumePolicy {
    /// Tasks ignore homes, as in Swarm.
    Any,
    /// The volume moves on a drain. If it cannot, or its home is lost, the task waits.
    #[default]
    #[serde(alias = "Prefer")]
    Follow,
    /// The volume moves only by request, and the task waits for its home.
    Stay,
}

impl VolumePolicy {
    /// The service label that sets the policy.
    pub const LABEL: &str = "shoal.volumes";
    /// Another name of `follow`. It once let a task start without its data, and stored labels have it.
    pub const PREFER: &str = "prefer";

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The text is not the name of a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected follow, stay or any")]
pub struct ParseVolumePolicyError;

impl FromStr for VolumePolicy {
    type Err = ParseVolumePolicyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == Self::PREFER {
            return Ok(Self::Follow);
        }
        let mut all = [Self::Any, Self::Follow, Self::Stay].into_iter();
        all.find(|policy| policy.as_str() == text)
            .ok_or(ParseVolumePolicyError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_and_a_stored_prefer_wait_for_the_data() {
        let stored: VolumePolicy = serde_json::from_str("\"Prefer\"").unwrap();
        let all = [VolumePolicy::default(), stored, "prefer".parse().unwrap()];
        assert_eq!(all, [VolumePolicy::Follow; 3]);
    }
}
