//! The endpoints of volumes.

use crate::{
    client::{
        call::{Call, Client},
        options::Filters,
        stream::ByteStream,
    },
    wire,
};

impl Client {
    pub fn volumes(&self, filters: &Filters) -> Call<wire::VolumeList> {
        self.get(&["volumes"]).filters(filters).decode()
    }

    pub fn volume(&self, volume: &str) -> Call<wire::Volume> {
        self.get(&["volumes", volume]).decode()
    }

    pub fn create_volume(&self, request: &wire::VolumeCreate) -> Call<wire::Volume> {
        self.post(&["volumes", "create"]).json(request).decode()
    }

    pub fn remove_volume(&self, volume: &str, force: bool) -> Call<()> {
        self.delete(&["volumes", volume]).flag("force", force)
    }

    /// With `pause`, the containers that write to the volume are paused until the archive ends. Docker lacks this endpoint.
    pub fn export_volume(&self, volume: &str, pause: bool) -> Call<ByteStream> {
        self.get(&["volumes", volume, "export"])
            .flag("pause", pause)
            .bytes()
    }

    /// Attach the archive with [`Call::tar`]. Docker lacks this endpoint.
    pub fn import_volume(&self, volume: &str) -> Call<()> {
        self.post(&["volumes", volume, "import"])
    }

    /// Drafts a copy of the volume on `node`, or with the parameter `to`, completes it. Docker lacks this endpoint.
    pub fn copy_volume(&self, volume: &str, node: &str) -> Call<()> {
        self.post(&["volumes", volume, "copy"]).query("node", node)
    }

    /// Lists the named volumes of all nodes. Docker lacks the endpoints below `/swarm/volumes`.
    pub fn swarm_volumes(&self, filters: &Filters) -> Call<Vec<wire::SwarmVolume>> {
        self.get(&["swarm", "volumes"]).filters(filters).decode()
    }

    pub fn swarm_volume(&self, volume: &str) -> Call<wire::SwarmVolume> {
        self.get(&["swarm", "volumes", volume]).decode()
    }

    /// Starts a move. [`Self::swarm_volume`] shows its progress.
    pub fn move_volume(&self, volume: &str, node: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "move"])
            .query("node", node)
    }

    pub fn set_volume_home(&self, volume: &str, node: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "home"])
            .query("node", node)
    }

    /// Gathers the tasks of a split volume on one node, and returns the copies to merge there.
    pub fn gather_volume(&self, volume: &str, dry_run: bool) -> Call<Vec<wire::VolumeMergePlan>> {
        self.post(&["swarm", "volumes", volume, "gather"])
            .flag("dryRun", dry_run)
            .decode()
    }

    /// Adds the files of an archive that the volume lacks. Attach the archive with [`Call::tar`].
    pub fn merge_volume(
        &self,
        volume: &str,
        node: &str,
        dry_run: bool,
    ) -> Call<wire::VolumeMerged> {
        self.post(&["volumes", volume, "merge"])
            .query("node", node)
            .flag("dryRun", dry_run)
            .decode()
    }

    /// Renames the copy on `node`, if its archive still has `digest`.
    pub fn set_volume_aside(&self, volume: &str, node: &str, digest: &str) -> Call<wire::Volume> {
        self.post(&["volumes", volume, "set-aside"])
            .query("node", node)
            .query("digest", digest)
            .decode()
    }

    pub fn release_volume(&self, volume: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "release"])
    }

    /// Returns the effect of a failover to `node`, or to the best replica if that is empty.
    pub fn plan_failover(
        &self,
        volume: &str,
        node: &str,
        force: bool,
    ) -> Call<wire::VolumeFailover> {
        self.post(&["swarm", "volumes", volume, "failover"])
            .query("node", node)
            .flag("force", force)
            .flag("dryRun", true)
            .decode()
    }

    /// Performs `plan`, unless the volume's home has changed.
    pub fn fail_over_volume(
        &self,
        volume: &str,
        plan: &wire::VolumeFailover,
        force: bool,
    ) -> Call<wire::VolumeFailover> {
        self.post(&["swarm", "volumes", volume, "failover"])
            .query("from", &plan.from.id)
            .query("node", &plan.to.id)
            .flag("force", force)
            .decode()
    }

    pub fn prune_volumes(&self, filters: &Filters) -> Call<wire::VolumesPruned> {
        self.post(&["volumes", "prune"]).filters(filters).decode()
    }
}
