//! Queries on volumes.

use std::sync::Arc;

use shoal_types::{
    Id, NodeId,
    object::{BackupConfig, BackupRecord, Kind, Node, Volume, VolumeClaim, VolumeCopy, kind},
    spec::{Mount, MountKind, Protect, ServiceSpec, VolumePolicy},
};

use super::State;
use crate::Rejection;

impl State {
    /// Returns the records of all claimed volumes, by id.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.list::<kind::Volume>()
    }

    /// Returns the record of a claimed volume. The name is case-sensitive.
    pub fn volume(&self, name: &str) -> Option<&Arc<Volume>> {
        self.get_by_name::<kind::Volume>(name)
    }

    /// Returns the records whose names start with `prefix`, by name.
    pub fn volumes_with_prefix<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> {
        let rows = self.named_ids.range((Kind::Volume, prefix.to_owned())..);
        rows.take_while(move |((kind, name), _)| *kind == Kind::Volume && name.starts_with(prefix))
            .filter_map(|(_, id)| self.get(Id::<kind::Volume>::from(*id)))
    }

    /// Returns the records of the saved host directories, by id.
    pub fn directory_volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.directories
            .iter()
            .filter_map(|(id, ())| self.get(Id::<kind::Volume>::from(*id)))
    }

    /// Returns the backup settings, if backups were ever set up.
    pub fn backup_config(&self) -> Option<&Arc<BackupConfig>> {
        self.list::<kind::BackupConfig>().next()
    }

    /// Returns whether the cluster has a backup target, and backups are not turned off.
    pub fn has_backups(&self) -> bool {
        self.backup_config().is_some_and(|c| c.body.is_enabled)
    }

    /// Returns the record of the backups of a volume, or of the cluster.
    pub fn backup_record(&self, name: &str) -> Option<&Arc<BackupRecord>> {
        self.get_by_name::<kind::BackupRecord>(name)
    }

    /// Returns the nodes that last reported a volume of this name, including nodes that are down.
    pub fn volume_copies(&self, name: &str) -> impl Iterator<Item = (&Arc<Node>, VolumeCopy)> {
        self.nodes()
            .filter_map(move |node| Some((node, *node.description.extensions.volumes.get(name)?)))
    }

    /// Returns the volume policy of a service: its own, or else the cluster's. With a protected
    /// volume, it is at least `follow`.
    pub fn volume_policy(&self, spec: &ServiceSpec) -> VolumePolicy {
        let default = self.cluster().and_then(|c| c.extensions.volume_policy);
        let own = spec.extensions.volume_policy;
        // Release 0.2.0 stored the label without deriving the field from it.
        let label = || spec.labels.get(VolumePolicy::LABEL)?.parse().ok();
        let policy: VolumePolicy = own.or_else(label).or(default).unwrap_or_default();

        let mut mounts = spec.task.container.mounts.iter();
        if policy == VolumePolicy::Any && mounts.any(|mount| self.is_protected(mount)) {
            return VolumePolicy::Follow;
        }
        policy
    }

    /// Returns whether the mount requests protection, or its volume has it from another mount.
    pub fn is_protected(&self, mount: &Mount) -> bool {
        let MountKind::Volume { name, .. } = &mount.kind else {
            return false;
        };
        let volume = self.volume(name);
        volume.is_some_and(|volume| volume.extensions.protect.is_some())
            || Protect::of_mount(&mount.kind).is_some()
    }

    /// Checks that a task on `node` may use the volumes that it claims.
    pub(super) fn check_claims(
        &self,
        node: NodeId,
        claims: &[VolumeClaim],
    ) -> Result<(), Rejection> {
        for claim in claims {
            let volume = self.volume(&claim.name).filter(|v| !v.is_being_replaced());
            if !volume.is_some_and(|volume| volume.body.admits(node, claim)) {
                return Err(Rejection::volume_changed(&claim.name));
            }
        }
        Ok(())
    }
}
