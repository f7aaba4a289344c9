//! A project's `x-restore-points`.

use super::{fault::Faults, field::Field, node::Node};

/// The volumes that a deployment saves before it changes an image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PointScope {
    /// Like `Protected`, but it overrides no earlier file.
    #[default]
    Unset,
    None,
    Protected,
    All,
}

impl Field for PointScope {
    fn read(node: &Node) -> Result<Self, Faults> {
        match String::read(node).unwrap_or_default().as_str() {
            "none" => Ok(Self::None),
            "protected" => Ok(Self::Protected),
            "all" => Ok(Self::All),
            _ => Err(node.fault("must be all, protected or none")),
        }
    }

    fn write(&self) -> Node {
        let name = match self {
            Self::None => "none",
            Self::Unset | Self::Protected => "protected",
            Self::All => "all",
        };
        name.to_owned().write()
    }
}
