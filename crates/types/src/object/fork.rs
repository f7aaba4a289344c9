//! The record of a fork: an isolated copy of a project, which expires.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::Deployer;
use crate::{Allow, NodeId, Timestamp};

/// The origin of a project that is a fork. It is stored before the fork has any data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fork {
    /// A random number that tells the fork from an earlier one of the same name.
    pub id: u64,
    /// The stack that was copied. It may have been removed since.
    pub source: String,
    pub purpose: ForkPurpose,
    pub creator: Deployer,
    pub phase: ForkPhase,
    /// The copied volumes, by their names in the fork.
    pub volumes: BTreeMap<String, ForkedVolume>,
    /// The host paths that the fork has as volumes.
    pub paths: BTreeSet<PathBuf>,
    /// Those of `paths` that come from a restore point.
    pub restored_paths: BTreeSet<PathBuf>,
    /// The ID and the time of the restore point that the data comes from.
    pub point: Option<(String, Timestamp)>,
    /// The volumes and host paths that the request has excluded from the copy.
    pub empty: BTreeSet<String>,
    pub setup: crate::fork::Setup,
    /// How the fork differs from its source.
    pub notes: Vec<String>,
    /// The copies whose originals the creating token may not use, each with the exception that it
    /// lacks. Only the services that an administrator deployed keep them.
    pub withheld: Vec<(Allow, Allow)>,
}

impl Fork {
    pub const DEFAULT_LIFETIME: Duration = Duration::from_hours(24);
    pub const MAX_LIFETIME: Duration = Duration::from_hours(30 * 24);
    /// How long the fork of a rehearsal outlasts its last renewal.
    pub const REHEARSAL_LIFETIME: Duration = Duration::from_mins(2);
    /// How often the client of a rehearsal renews its fork.
    pub const RENEWAL: Duration = Duration::from_secs(10);
    /// A rehearsal that has not been renewed for this long gives way to the next one.
    pub const ABANDONED: Duration = Duration::from_secs(40);
    /// The capital letters keep a token's pattern from matching a rehearsal.
    const REHEARSAL_INFIX: &str = "-TRY-";

    /// Returns a name for a rehearsal of `source`. A deploy token cannot choose another one.
    pub fn rehearsal_name(source: &str, random: u16) -> String {
        format!("{source}{}{random:04x}", Self::REHEARSAL_INFIX)
    }

    /// Returns the source in a [`rehearsal_name`](Self::rehearsal_name).
    pub fn rehearsed(name: &str) -> Option<&str> {
        let (source, random) = name.rsplit_once(Self::REHEARSAL_INFIX)?;
        (random.len() == 4 && random.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(source)
    }
    /// The label of a copied volume. Its value is the source's name.
    pub const COPY_LABEL: &str = "shoal.copied-from";

    /// Returns the rules for the objects of this fork, whose stack is `name`.
    pub fn rules(&self, name: &str) -> crate::fork::Fork {
        crate::fork::Fork {
            source: self.source.clone(),
            name: name.to_owned(),
            keeps_routes: self.purpose == ForkPurpose::Preview,
            is_rehearsal: self.purpose == ForkPurpose::Rehearsal,
            paths: self.paths.clone(),
            restored_paths: self.restored_paths.clone(),
            empty: self.empty.clone(),
            setup: self.setup.clone(),
        }
    }
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, EnumString,
)]
#[strum(serialize_all = "kebab-case")]
pub enum ForkPurpose {
    #[default]
    Debugging,
    Preview,
    Rehearsal,
}

impl ForkPurpose {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The inverse of [`as_str`](Self::as_str).
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForkPhase {
    #[default]
    Copying,
    /// The fork has its data and its services.
    Ready,
    /// Its data is gone, so any stack may take its name.
    Removed,
}

/// Where one volume of a fork gets its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkedVolume {
    /// The name of a volume, or an absolute path of the host.
    pub source: String,
    /// The node that has both the data and its copy.
    pub node: NodeId,
    /// The size before the copy.
    pub bytes: u64,
    /// The source's volume that this one stands for, if it has the data of a
    /// [donor](crate::fork::Setup::donor).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}
