//! The stored fields of a project.

use serde::{Deserialize, Serialize};

use super::Hold;
use crate::{
    ObjectId, Timestamp,
    object::{
        Expiry, Following, Fork, MaintenanceState, RestoreProgress, SavedProject, StackRemoval,
        deployment::as_json,
    },
};

macro_rules! project_fields {
    ($($(#[doc = $doc:literal])* $(#[serde(with = $with:literal)])? $field:ident: $type:ty => $variant:ident,)+) => {
        /// The body of a [`Project`](crate::object::Project). A project without any of these fields
        /// is not stored.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct ProjectState {
            $($(#[doc = $doc])* $(#[serde(with = $with)])? pub $field: $type,)+
        }

        /// The new value of one field of [`ProjectState`]. The order of the variants is part of the
        /// stored format.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ProjectField {
            $($variant($(#[serde(with = $with)])? $type),)+
        }

        impl ProjectState {
            /// Returns the fields that differ from those of `before`.
            pub fn changes_since(self, before: &Self) -> Vec<ProjectField> {
                let mut fields = Vec::new();
                $(if self.$field != before.$field {
                    fields.push(ProjectField::$variant(self.$field));
                })+
                fields
            }

            pub fn set(&mut self, field: ProjectField) {
                match field {
                    $(ProjectField::$variant(value) => self.$field = value,)+
                }
            }
        }
    };
}

project_fields! {
    /// Why some or all of the services have no tasks.
    #[serde(with = "as_json")]
    hold: Option<Box<Hold>> => Hold,
    /// What the project was copied from, if it is a fork.
    #[serde(with = "as_json")]
    origin: Option<Box<Fork>> => Origin,
    #[serde(with = "as_json")]
    expiry: Option<Box<Expiry>> => Expiry,
    /// The current removal with the volumes, or for some minutes the last one.
    #[serde(with = "as_json")]
    removal: Option<Box<StackRemoval>> => Removal,
    /// The cluster's epoch in which `origin`, `expiry` and `removal` apply. Those from a backup may
    /// describe an earlier project of the same name, so they remove nothing.
    epoch: Option<u16> => Epoch,
    /// The current or last restore.
    restore: Option<Box<Restore>> => Restore,
    /// The routes answer with the maintenance page.
    #[serde(with = "as_json")]
    maintenance: Option<Box<MaintenanceMode>> => Maintenance,
    /// The repository and images that the project follows, and its logins for registries.
    #[serde(with = "as_json")]
    source: Option<Box<Following>> => Source,
    /// Like the volumes that they describe, these entries outlast `stack rm`.
    #[serde(with = "as_json")]
    data: Vec<DataEntry> => Data,
}

impl ProjectState {
    /// Returns whether the project is a fork, expires, or is being or was just removed.
    pub fn is_temporary(&self) -> bool {
        self.origin.is_some() || self.expiry.is_some() || self.removal.is_some()
    }

    /// Returns whether no field except the hold is set.
    pub fn has_only_hold(&self) -> bool {
        !self.is_temporary()
            && self.restore.is_none()
            && self.maintenance.is_none()
            && self.source.is_none()
            && self.data.is_empty()
    }

    /// Returns the timestamps that follow the cluster's clock. The store sets those that a new
    /// value leaves at [`Timestamp::EPOCH`].
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut Timestamp> {
        let removal = self.removal.iter_mut().map(|own| &mut own.started_at);
        let restore = self.restore.iter_mut().map(|own| &mut own.updated_at);
        let maintenance = self.maintenance.iter_mut().map(|own| &mut own.since);
        removal.chain(restore).chain(maintenance)
    }
}

/// The return of a project to a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Lets a client tell its restore from a later one.
    pub id: ObjectId,
    pub updated_at: Timestamp,
    #[serde(with = "as_json")]
    pub progress: RestoreProgress,
    /// The objects to return to. Empty once they are in place, or the restore has ended.
    pub project: SavedProject,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceMode {
    pub since: Timestamp,
    pub page: MaintenanceState,
}

/// Data that a deployment has detached, or carried over to another name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataEntry {
    /// The name of a volume, or a path of the host.
    pub source: String,
    pub subpath: String,
    /// The service that last used the data, where it mounted it, and its image.
    pub service: String,
    pub target: String,
    pub image: String,
    /// The mounts, as `SERVICE:TARGET:SUBPATH`, that stayed and so do not count as a new use.
    pub remaining: Vec<String>,
    /// The volume name in the Compose file that stands for this data. Empty for detached data.
    pub alias: String,
    pub is_accepted: bool,
}
