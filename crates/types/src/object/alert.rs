//! Alerts: webhooks that the leader notifies of problems.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::certificate::Sensitive;
use crate::Timestamp;

/// The body of an [`Alert`](super::Alert).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertState {
    /// The URL usually contains a credential, so it never leaves the managers.
    pub url: Sensitive,
    pub format: AlertFormat,
    /// Limits the alert to the problems of one stack. Empty selects all problems.
    pub stack: String,
    /// The time between heartbeats, and between repeated messages to Alertmanager.
    pub interval: Duration,
    /// The current problems, and those whose end has not been delivered yet.
    pub notices: Vec<Notice>,
    /// Set while deliveries keep failing.
    pub failure: Option<AlertFailure>,
}

/// The kind of request that an alert sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum AlertFormat {
    Json,
    Slack,
    Text,
    Alertmanager,
    /// A periodic request without a body, which shows that the cluster has a leader.
    Heartbeat,
    Discord,
    Teams,
}

impl AlertFormat {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether requests are repeated at [`AlertState::interval`].
    pub fn is_periodic(self) -> bool {
        matches!(self, Self::Alertmanager | Self::Heartbeat)
    }
}

/// A problem as an alert reports it. `kind` and `object` identify it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub kind: String,
    pub object: String,
    /// Empty if the object belongs to no stack.
    pub stack: String,
    pub severity: String,
    pub message: String,
    /// The command that helps; empty if there is none.
    pub command: String,
    pub since: Timestamp,
    pub ended: Option<Timestamp>,
    /// Whether the receiver has accepted the notice in its current form.
    pub is_delivered: bool,
}

/// Consecutive failed deliveries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertFailure {
    pub since: Timestamp,
    /// The last error. It does not contain the URL's path or credentials.
    pub message: String,
}
