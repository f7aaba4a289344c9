//! What users include in backups or exclude from them, and the written data that only nodes know.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Some data, or the owner of data.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
// The form in which commands accept it.
pub enum Selector {
    /// A host path of every node, with the paths below it.
    #[display("{}", _0.display())]
    Path(PathBuf),
    #[display("volume:{_0}")]
    Volume(String),
    #[display("service:{_0}")]
    Service(String),
    #[display("stack:{_0}")]
    Stack(String),
    /// A standalone container.
    #[display("container:{_0}")]
    Container(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupRule {
    pub selector: Selector,
    pub is_included: bool,
}

/// A writable mount with files: one of a standalone container, or a volume that ends with its task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WrittenMount {
    /// The container, or the task's service.
    pub owner: Selector,
    /// `None` for an anonymous volume.
    pub data: Option<Selector>,
}
