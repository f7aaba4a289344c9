//! The maintenance mode of a stack.

use serde::{Deserialize, Serialize};

use crate::spec::Cidr;

/// The settings of the maintenance page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceState {
    /// Plain text for visitors, or empty.
    pub message: String,
    /// The clients that still reach the services.
    pub allow: Vec<Cidr>,
}
