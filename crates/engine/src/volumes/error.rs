//! The errors of volume operations.

use std::path::PathBuf;

use shoal_runtime::QuotaError;
use shoal_types::spec::VolumeOptionError;

use super::plugin_client::PluginError;
use crate::json_file::RecordError;

/// The maximum length of a file name.
pub(super) const NAME_LIMIT: usize = 255;

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume name is too short, names should be at least two alphanumeric characters")]
    TooShort,
    #[error("volume name is too long: it has {length} characters, and the limit is {NAME_LIMIT}")]
    TooLong { length: usize },
    #[error(
        "{name:?} includes invalid characters for a local volume name, only \
         \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use \
         absolute path"
    )]
    Name { name: String },
    #[error(transparent)]
    Options(#[from] VolumeOptionError),
    #[error("get {name}: no such volume")]
    NotFound { name: String },
    /// `users` holds container ids.
    #[error("remove {name}: volume is in use - [{}]", users.join(", "))]
    InUse { name: String, users: Vec<String> },
    #[error(
        "the metadata file of volume {name} is damaged; restore {path}, or remove the volume's directory"
    )]
    Damaged {
        name: String,
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error(
        "volume {name} is missing on this node; restore it and run \"shoal volume home {name} NODE\", or start without its data with \"shoal volume release {name}\""
    )]
    Lost { name: String },
    #[error(
        "volume {name} on this node is not the current copy (epoch {found}, expected {expected}); select the copy to use with \"shoal volume home {name} NODE\""
    )]
    Stale {
        name: String,
        found: u64,
        expected: u64,
    },
    #[error("another volume named {name} exists on this node; export or remove it first")]
    Occupied { name: String },
    #[error("volume {name} is in use on this node; stop the containers that mount it")]
    Busy { name: String },
    #[error("volume {name} was moved, replaced or removed during the transfer; try again")]
    Displaced { name: String },
    #[error(
        "a container has used this copy of volume {name} since it was moved; remove it with \"shoal volume rm {name}\""
    )]
    Touched { name: String },
    #[error("volume {name} has mount options, so it cannot be moved or copied")]
    NotLocal { name: String },
    #[error(
        "the volume name {name} is reserved for the backups of a host path; use the path itself"
    )]
    Reserved { name: String },
    #[error("volume name must be unique: driver {driver} already has a volume named {name}")]
    OtherDriver { name: String, driver: String },
    #[error("cannot use the image of volume {name}")]
    Image {
        name: String,
        #[source]
        source: std::io::Error,
    },
    #[error(
        "volume {name} is to be protected, but has not been converted to an image; \"shoal status\" shows why"
    )]
    NotConverted { name: String },
    /// A snapshot, a restore or a conversion was refused or has failed.
    #[error("{0}")]
    Snapshot(String),
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error(transparent)]
    Quota(#[from] QuotaError),
    #[error(transparent)]
    Io(#[from] RecordError),
}

impl VolumeError {
    /// Whether the volume has another driver, or its plugin failed.
    pub(crate) fn is_about_driver(&self) -> bool {
        matches!(self, Self::OtherDriver { .. } | Self::Plugin(_))
    }

    /// Whether the volume's name or options are invalid.
    pub(crate) fn is_invalid(&self) -> bool {
        matches!(
            self,
            Self::TooShort
                | Self::TooLong { .. }
                | Self::Name { .. }
                | Self::Reserved { .. }
                | Self::Options(_)
                | Self::Quota(QuotaError::Unsupported)
        )
    }
}
