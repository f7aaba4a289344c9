//! The deployments of `shoal deploy` and their leases. Docker lacks these objects.

use serde::{Deserialize, Serialize};
use shoal_types::object::project::{Action, Activity, Remedy, Rename};

use super::{
    common::{Version, object},
    history::{DeploymentDetails, MigrationOutput},
    service::ServiceSpec,
    time::Time,
};

/// The request header with the ID of a lease. The request's write fails unless the lease is held.
pub const LEASE_HEADER: &str = "x-shoal-lease";

object! {
    /// The response of `GET /swarm/deployments?stack=NAME`.
    Deployments {
        /// Releases before 0.6.0 omit it, and treat every lease as a deployment.
        activity: Option<ProjectActivity> = "Activity" omitempty;
        /// Set if the stack is a fork.
        fork: Option<super::ForkStatus> = "Fork" omitempty;
        /// The last successful deployments, oldest first.
        records: Vec<DeploymentRecord> = "Records";
        /// Present while a client holds it, or a deployment has not finished.
        lease: Option<Lease> = "Lease" omitempty;
        recipe: Option<super::Recipe> = "Recipe" omitempty;
        /// The commit of the last successful deployment.
        commit: Option<super::DeploymentCommit> = "Commit" omitempty;
        /// That deployment was the return to a restore point.
        follows_restore: bool = "FollowsRestore" omitempty;
        /// When a restore or a failover last discarded writes to a volume of the project.
        rewound_at: Option<Time> = "RewoundAt" omitempty;
        /// The volumes that have returned to data from before the last migrations.
        unmigrated: Vec<String> = "Unmigrated" omitempty;
        follows_git: bool = "FollowsGit" omitempty;
        /// The project gets automatic updates from Git or of its images.
        has_updates: bool = "AutomaticUpdates" omitempty;
        /// The most replicas of one service that the nodes can run. It is absent if a node sets no limit.
        max_replicas: Option<u64> = "MaxReplicas" omitempty;
        /// Whether each existing volume of the stack and its records may have files.
        volumes: Option<std::collections::BTreeMap<String, bool>> = "Volumes";
        data: Vec<DataEntry> = "Data" omitempty;
        /// The last writers of the stack's volumes that no service mounts.
        writers: Vec<DataEntry> = "Writers" omitempty;
        /// The volumes whose names fit this stack, by chance, each with the stack that has written it.
        foreign_volumes: super::Map = "ForeignVolumes" omitempty;
        /// The images that have written the stack's data.
        images: std::collections::BTreeMap<String, shoal_types::behavior::ImageTraits> = "Images" omitempty;
        /// What the services did, and no longer did at the last check.
        losses: Vec<super::LostFact> = "Losses" omitempty;
        /// The stack's services can be held and released. It is false until the leader has converted
        /// the holds of an earlier release.
        has_holds: bool = "HasHolds" omitempty;
    }

    /// What a project is doing.
    ProjectActivity {
        /// `idle`, `deploying`, `unfinished`, `restoring`, `partly restored`, `forking`,
        /// `renaming`, `renamed`, `migrating`, `removing`, `stopped` or `partly stopped`.
        name: String = "Name";
        /// The old name in an unfinished rename.
        from: String = "From" omitempty;
        /// The new name in a rename.
        to: String = "To" omitempty;
        /// How to end an unfinished rename.
        remedy: Option<Remedy> = "Remedy" omitempty;
        /// The nodes that a removal waits for, because they are down.
        down_nodes: Vec<String> = "DownNodes" omitempty;
    }

    /// Data that a deployment has detached, or carried over to another name.
    DataEntry {
        /// The name of a volume, or a path of the host.
        source: String = "Source";
        subpath: String = "Subpath" omitempty;
        /// The service that last used the data.
        service: String = "Service";
        target: String = "Target" omitempty;
        image: String = "Image" omitempty;
        /// The mounts, as `SERVICE:TARGET:SUBPATH`, that stayed and so do not count as a new use.
        remaining: Vec<String> = "Remaining" omitempty;
        /// The volume name in the Compose file that stands for this data.
        alias: String = "Alias" omitempty;
        is_accepted: bool = "Accepted" omitempty;
    }

    DeploymentRecord {
        id: String = "ID";
        number: u64 = "Number";
        created_at: Time = "CreatedAt";
        /// The user name that the client reported.
        user: String = "User" omitempty;
        /// The name of the client's access token.
        token: String = "Token" omitempty;
        /// In the order of deployment, without the services that run once.
        services: Vec<ServiceSpec> = "Services";
    }

    Lease {
        /// Changes with each renewal.
        version: Version = "Version";
        holder: String = "Holder";
        /// The holder's action, unless that is a deployment.
        action: String = "Action" omitempty;
        /// The stack has been changed since its last finished deployment.
        is_partial: bool = "Partial";
        /// The holder has given up.
        is_released: bool = "Released" omitempty;
        /// The IDs of the services that deployments have created since then.
        created: Vec<String> = "CreatedServices" omitempty;
    }

    /// The body of `POST /swarm/leases/create`.
    LeaseSpec {
        /// The name of the stack.
        name: String = "Name";
        user: String = "User" omitempty;
        /// The default is `deploy`. `restore`, `fork`, `backup` and `remove` take no lease.
        action: Action = "Action" omitempty;
        /// For a rollback, the ID of the record that it restores.
        restore: String = "Restore" omitempty;
        /// The nanoseconds until the stack is removed with its volumes. 0 renews the current
        /// lifetime, and -1 removes it.
        lifetime: i64 = "Lifetime" omitempty;
        /// Adds the deployment to the history.
        details: Option<DeploymentDetails> = "Details" omitempty;
        /// The nanoseconds for which a migration may continue if the client disappears.
        timeout: i64 = "Timeout" omitempty;
    }

    /// The response of `POST /swarm/leases/ID/renew`.
    LeaseRenewed {
        /// Why the holder must undo its deployment. Unless it confirms that within two seconds,
        /// the leader takes the lease and undoes the deployment itself.
        cancellation: String = "Cancellation" omitempty;
    }

    /// The body of `POST /swarm/stacks/NAME/cancel`.
    CancelRequest {
        /// The user name for the history.
        user: String = "User" omitempty;
    }

    /// The body of `POST /swarm/stacks/NAME/abort`. Both lists have IDs of the stack's tasks.
    AbortRequest {
        /// The tasks to interrupt, and to kill unless they end within a second.
        stop: Vec<String> = "Stop" omitempty;
        /// Further tasks whose PostgreSQL sessions are ended.
        disconnect: Vec<String> = "Disconnect" omitempty;
    }

    /// The body of `POST /swarm/leases/ID/release`.
    LeaseRelease {
        outcome: DeploymentOutcome = "Outcome";
        /// The names of the services to record, in the order of deployment.
        services: Vec<String> = "Services" omitempty;
        recipe: Option<super::Recipe> = "Recipe" omitempty;
        /// Why the deployment failed. An unfinished one without an error counts as interrupted.
        error: String = "Error" omitempty;
        /// What a rehearsal or watching the error rate has shown.
        verdict: String = "Verdict" omitempty;
        migrations: Vec<MigrationOutput> = "Migrations" omitempty;
    }

    LeaseReleased {
        /// The number of the recorded deployment, if there is one.
        number: Option<u64> = "Number" omitempty;
    }
}

impl From<Activity> for ProjectActivity {
    fn from(activity: Activity) -> Self {
        let mut shown = Self {
            name: activity.as_str().to_owned(),
            ..Self::default()
        };
        match activity {
            Activity::Renaming(Rename { from, to, remedy }) => {
                (shown.from, shown.to, shown.remedy) = (from, to, Some(remedy));
            }
            Activity::Renamed { to } => shown.to = to,
            Activity::Removing { down_nodes } => shown.down_nodes = down_nodes,
            _ => {}
        }
        shown
    }
}

impl From<ProjectActivity> for Activity {
    /// An activity of a later release counts as idle. The leader still refuses what it excludes.
    fn from(shown: ProjectActivity) -> Self {
        let rename = Rename {
            from: shown.from,
            to: shown.to,
            remedy: shown.remedy.unwrap_or_default(),
        };
        let mut all = Self::all(rename, shown.down_nodes).into_iter();
        all.find(|own| own.as_str() == shown.name)
            .unwrap_or_default()
    }
}

/// How a deployment ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeploymentOutcome {
    Deployed,
    /// The services are as they were when the lease was created.
    Undone,
    #[default]
    Unfinished,
    /// With this and the next two, the lease only adds a rehearsal to the history.
    RehearsalPassed,
    RehearsalFailed,
    RehearsalInconclusive,
}
