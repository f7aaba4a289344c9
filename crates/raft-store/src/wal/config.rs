//! The configuration of a log.

use std::{path::PathBuf, sync::Arc};

use super::device::Device;
use crate::key::DataKey;

#[derive(Debug, Clone)]
pub(crate) struct WalConfig {
    pub(crate) dir: PathBuf,
    /// The ID of the member that owns the log.
    pub(crate) member: u64,
    /// The size of a segment, unless a single record needs more. Never increase it for an existing log, because a smaller
    /// segment is treated as truncated.
    pub(crate) segment_bytes: u64,
    /// Whether the member is known to have written a log before. If so, a missing log is an error.
    pub(crate) has_state: bool,
    pub(crate) key: DataKey,
    /// The size of the in-memory cache for the newest entries.
    pub(crate) cache_bytes: usize,
    pub(crate) device: Arc<dyn Device>,
}
