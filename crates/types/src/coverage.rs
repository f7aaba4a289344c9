//! What users include in backups or exclude from them, and the written data that only nodes know.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};

/// Some data, or the owner of data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selector {
    /// A host path of every node, with the paths below it.
    Path(PathBuf),
    Volume(String),
    Service(String),
    Stack(String),
    /// A standalone container.
    Container(String),
}

/// The form in which commands accept it.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Volume(name) => write!(f, "volume:{name}"),
            Self::Service(name) => write!(f, "service:{name}"),
            Self::Stack(name) => write!(f, "stack:{name}"),
            Self::Container(name) => write!(f, "container:{name}"),
        }
    }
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
