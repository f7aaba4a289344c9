//! The list of problems and the overview of a swarm. Docker lacks these objects.

use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use super::{
    common::{Version, object},
    history::DeploymentEntry,
    route::Route,
    service::{JobRun, UpdateStatus},
    state::{Availability, NodeState, Severity, TaskState},
    time::Time,
    traffic::{Maintenance, Traffic},
    volume::SwarmVolume,
};

/// The condition of a stack, service, task or node. The variants are ordered from worst to best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// It has a critical problem, has failed, or is down.
    Failing,
    /// It has a problem that is not critical.
    Warning,
    /// It is starting, scaling, updating or reconnecting.
    Changing,
    Healthy,
    /// It runs nothing, as intended: it has finished, is asleep, is scaled to zero or is drained.
    #[default]
    #[serde(other)]
    Idle,
}

/// A table of the [`Overview`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum OverviewTable {
    Problems,
    Stacks,
    Services,
    Tasks,
    Nodes,
    Routes,
    Volumes,
    Runs,
    /// The scheduled jobs. They are returned in [`Overview::services`].
    Schedules,
}

impl OverviewTable {
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The parameters of `GET /swarm/overview`. An empty or zero field is not sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverviewQuery {
    /// The tables to fill. `search`, `sort` and `offset` apply only to the first one.
    pub tables: Vec<OverviewTable>,
    /// Selects the objects of one stack.
    pub stack: String,
    /// Selects one service by name or ID, with its problems, tasks, routes, volumes and runs.
    pub service: String,
    /// Selects one node by hostname or ID, with its problems and tasks.
    pub node: String,
    /// Selects the rows that contain this text, ignoring case.
    pub search: String,
    /// `name`, `condition` (worst first), `tasks`, `cpu`, `memory` (largest first) or `time` (newest first). A leading `-`
    /// reverses the order. The default is `condition`, and `time` for runs.
    pub sort: String,
    /// Adds the URLs, releases and backups of the stacks, and the recent deployments.
    pub details: bool,
    pub offset: u64,
    /// The maximum number of rows in each table. The default is 100, and the maximum 1,000.
    pub limit: u64,
    /// The [`Overview::tag`] of the previous response. The daemon then responds when the content differs, or after 20 seconds.
    pub after: String,
}

object! {
    /// Something that needs an operator's attention.
    Problem {
        /// Such as `node_down` or `crash_loop`. The kind and the object identify a problem.
        kind: String = "Kind";
        severity: Severity = "Severity";
        /// `swarm`, `node`, `service`, `volume`, `backup`, `data`, `route`, `certificate` or `alert`.
        object_type: String = "ObjectType";
        /// The name of the object.
        object: String = "Object";
        /// The name of the affected service.
        service: String = "Service" omitempty;
        stack: String = "Stack" omitempty;
        since: Time = "Since";
        /// The symptom and its cause, on one line and without the object's name.
        message: String = "Message";
        /// A command that fixes or explains the problem.
        command: String = "Command";
    }

    /// The response to `GET /swarm/overview`. Only the requested tables have rows.
    Overview {
        /// Identifies the content, except for `Now`.
        tag: String = "Tag";
        /// The daemon's time.
        now: Time = "Now";
        /// The hostname of the oldest manager, which names the cluster.
        cluster: String = "Cluster" omitempty;
        /// The totals for the selected stack, service or node, or else for the swarm.
        counts: OverviewCounts = "Counts";
        /// The number of rows in the first table before paging.
        total: u64 = "Total";
        /// Critical problems come first.
        problems: Vec<Problem> = "Problems" omitempty;
        stacks: Vec<StackRow> = "Stacks" omitempty;
        services: Vec<ServiceRow> = "Services" omitempty;
        /// Tasks that have ended come last.
        tasks: Vec<TaskRow> = "Tasks" omitempty;
        nodes: Vec<NodeRow> = "Nodes" omitempty;
        routes: Vec<Route> = "Routes" omitempty;
        volumes: Vec<SwarmVolume> = "Volumes" omitempty;
        runs: Vec<RunRow> = "Runs" omitempty;
        /// The stacks of the selected services that are in maintenance.
        maintenance: Vec<Maintenance> = "Maintenance" omitempty;
        /// With `details`, the newest deployment of the five stacks that were deployed last.
        deployments: Vec<RecentDeployment> = "Deployments" omitempty;
        /// Present with `details`.
        backups: Option<BackupSummary> = "Backups" omitempty;
    }

    RecentDeployment {
        stack: String = "Stack";
        /// Without its error and output.
        entry: DeploymentEntry = "Entry";
    }

    /// The state of the backups of the selected volumes.
    BackupSummary {
        is_enabled: bool = "Enabled";
        /// The volumes that tasks have written to, except those whose backups are turned off.
        volumes: u64 = "Volumes";
        /// Those whose last backup has succeeded, and is neither overdue nor damaged.
        current: u64 = "Current";
        /// The oldest of the volumes' last backups.
        oldest_at: Time = "OldestAt" omitempty;
    }

    OverviewCounts {
        problems: u64 = "Problems";
        /// The number of problems that the caller may see, whatever is selected.
        all_problems: u64 = "AllProblems";
        stacks: u64 = "Stacks";
        services: u64 = "Services";
        /// Jobs are not counted here or in `DesiredTasks`.
        running_tasks: u64 = "RunningTasks";
        desired_tasks: u64 = "DesiredTasks";
        nodes: u64 = "Nodes";
        ready_nodes: u64 = "ReadyNodes";
        managers: u64 = "Managers";
        routes: u64 = "Routes";
        volumes: u64 = "Volumes";
        /// The number of volumes with data, if backups have been neither configured nor declined.
        volumes_without_backups: u64 = "VolumesWithoutBackups" omitempty;
        /// The access tokens that expire within 14 days; 0 if a stack or service is selected.
        expiring_tokens: u64 = "ExpiringTokens" omitempty;
        /// The sum over the tasks. Absent until a task has been measured.
        used: Option<Amount> = "Used" omitempty;
        /// The sum over the nodes that are ready.
        capacity: Amount = "Capacity";
    }

    /// An amount of CPU and memory.
    #[derive(Copy, Eq)]
    Amount {
        /// Billionths of a CPU.
        nano_cpus: u64 = "NanoCPUs";
        memory_bytes: u64 = "MemoryBytes";
    }

    StackRow {
        name: String = "Name";
        condition: Condition = "Condition";
        problems: u64 = "Problems";
        services: u64 = "Services";
        /// Jobs are not counted here or in `DesiredTasks`.
        running_tasks: u64 = "RunningTasks";
        desired_tasks: u64 = "DesiredTasks";
        /// Absent until a task has been measured.
        used: Option<Amount> = "Used" omitempty;
        updated_at: Time = "UpdatedAt";
        /// When the stack will be removed with its volumes.
        expires_at: Time = "ExpiresAt" omitempty;
        /// The stack that this one is a fork of.
        fork_of: String = "ForkOf" omitempty;
        /// Redirects come last. This and the following fields need `details`.
        urls: Vec<String> = "URLs" omitempty;
        /// The number of the live deployment.
        release: u64 = "Release" omitempty;
        /// The hash of its commit.
        commit: String = "Commit" omitempty;
        backup_at: Time = "BackupAt" omitempty;
        /// Such as `stopped` or `restoring`. Absent if no operation has a lasting effect.
        activity: String = "Activity" omitempty;
    }

    ServiceRow {
        id: String = "ID";
        version: Version = "Version";
        name: String = "Name";
        stack: String = "Stack" omitempty;
        condition: Condition = "Condition";
        problems: u64 = "Problems";
        /// Without the digest.
        image: String = "Image";
        image_digest: String = "ImageDigest" omitempty;
        /// Why no task runs, if the service has lost its tasks.
        outage: String = "Outage" omitempty;
        /// `shoal deploy` has deployed the service.
        is_project: bool = "Project" omitempty;
        /// `replicated`, `global`, `replicated job` or `global job`.
        mode: String = "Mode";
        running_tasks: u64 = "RunningTasks";
        desired_tasks: u64 = "DesiredTasks";
        completed_tasks: u64 = "CompletedTasks";
        /// The running tasks that have the current spec. This is the progress of a rollout.
        updated_tasks: u64 = "UpdatedTasks";
        update: Option<UpdateStatus> = "UpdateStatus" omitempty;
        /// The service has a previous spec.
        can_roll_back: bool = "CanRollBack";
        asleep: bool = "Asleep" omitempty;
        /// The cron expression of a scheduled job.
        schedule: String = "Schedule" omitempty;
        next_run: Option<Time> = "NextRun" omitempty;
        last_run: Option<JobRun> = "LastRun" omitempty;
        /// The autoscaling settings, such as `min=2,max=10,cpu=70`.
        autoscale: String = "Autoscale" omitempty;
        /// Such as `8080->80/tcp`.
        ports: Vec<String> = "Ports";
        urls: Vec<String> = "URLs";
        /// The sum over all tasks. Absent until a task has been measured.
        used: Option<Amount> = "Used" omitempty;
        /// The routers' recent requests per second. Absent if the service has no routes.
        requests: Option<f32> = "Requests" omitempty;
        /// The part of `Requests` with a status of 500 or above.
        errors: Option<f32> = "Errors" omitempty;
        /// Absent if the service has had no request in the last minute.
        traffic: Option<Traffic> = "Traffic" omitempty;
        /// The limits of one task; 0 means unlimited.
        limits: Amount = "Limits";
        updated_at: Time = "UpdatedAt";
    }

    TaskRow {
        id: String = "ID";
        /// `SERVICE.SLOT`, or `SERVICE.HOSTNAME` in a global service.
        name: String = "Name";
        service: String = "Service";
        condition: Condition = "Condition";
        /// The hostname. It is empty until the task is scheduled.
        node: String = "Node";
        /// Without the digest.
        image: String = "Image";
        image_digest: String = "ImageDigest" omitempty;
        /// As in `GET /tasks`, or `lost` if the task was active when its node went down.
        state: TaskState = "State";
        desired_state: TaskState = "DesiredState";
        /// When the task entered its state.
        since: Time = "Since";
        error: String = "Error" omitempty;
        /// The task has the service's current spec.
        is_up_to_date: bool = "UpToDate";
        container_id: String = "ContainerID" omitempty;
        used: Option<Amount> = "Used" omitempty;
    }

    NodeRow {
        id: String = "ID";
        version: Version = "Version";
        hostname: String = "Hostname";
        condition: Condition = "Condition";
        problems: u64 = "Problems";
        /// `leader`, `manager` or `worker`.
        role: String = "Role";
        state: NodeState = "State";
        availability: Availability = "Availability";
        addr: String = "Addr";
        engine_version: String = "EngineVersion";
        running_tasks: u64 = "RunningTasks";
        capacity: Amount = "Capacity";
        /// The sum of the tasks' reservations.
        reserved: Amount = "Reserved";
        /// The usage of the whole machine. Absent unless the node has reported it recently.
        used: Option<Amount> = "Used" omitempty;
        /// The used share of the data root's file system, from 0 to 100.
        disk_percent: Option<u64> = "DiskPercent" omitempty;
        /// When the node entered its state.
        since: Time = "Since";
    }

    /// A run of a scheduled job.
    RunRow {
        service: String = "Service";
        stack: String = "Stack" omitempty;
        run: JobRun = "Run";
    }
}

impl Problem {
    pub fn is_critical(&self) -> bool {
        self.severity == Severity::Critical
    }
}
