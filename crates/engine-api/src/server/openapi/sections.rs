//! The descriptions of the routes that Docker lacks, in the order of `docs/api.md`.

use super::operation::{Body, Operation, json};
use crate::wire;

const JSON_LINES: Body = Body::Raw("application/x-ndjson");
const TAR: Body = Body::Raw("application/x-tar");
const TEXT: Body = Body::Raw("text/plain");

pub(super) struct Section {
    pub(super) title: &'static str,
    /// A paragraph with links to the manual.
    pub(super) guides: &'static str,
    pub(super) operations: Vec<Operation>,
}

pub(super) fn sections() -> Vec<Section> {
    vec![
        Section {
            title: "Status",
            guides: "See [status](monitoring.md) and [metrics](monitoring.md#metrics).",
            operations: status(),
        },
        Section {
            title: "Usage",
            guides: "See [resource usage](logs.md#resource-usage).",
            operations: usage(),
        },
        Section {
            title: "Deployments",
            guides: "[`shoal deploy`](deploy.md) uses these routes. Stack and user names have at \
                     most 256 bytes.",
            operations: deployments(),
        },
        Section {
            title: "Automatic updates",
            guides: "See [following Git](updates.md#follow-the-repository).",
            operations: following(),
        },
        Section {
            title: "Services",
            guides: "See [scheduled jobs](schedules.md).",
            operations: services(),
        },
        Section {
            title: "Images",
            guides: "See [images](images.md).",
            operations: images(),
        },
        Section {
            title: "Volumes",
            guides: "See [databases and volumes](state.md).",
            operations: volumes(),
        },
        Section {
            title: "Snapshots and restores",
            guides: "See [restoring a volume](backup.md#restore-a-volume).",
            operations: snapshots(),
        },
        Section {
            title: "Restore points",
            guides: "See [restoring a project](backup.md#restore-a-project).",
            operations: points(),
        },
        Section {
            title: "Routes",
            guides: "See [domains and HTTPS](routing.md) and [certificates](certificates.md).",
            operations: routes(),
        },
        Section {
            title: "Backups",
            guides: "See [backups](backup.md). A name is that of a volume, `_project.NAME` or `_cluster`.",
            operations: backups(),
        },
        Section {
            title: "Alerts",
            guides: "See [alerts](monitoring.md#alerts).",
            operations: alerts(),
        },
        Section {
            title: "Access",
            guides: "See [tokens](access.md) and the [audit log](access.md#the-audit-log).",
            operations: access(),
        },
        Section {
            title: "Team",
            guides: "See [logins for a team](team.md).",
            operations: super::team::operations(),
        },
    ]
}

fn status() -> Vec<Operation> {
    vec![
        Operation::new("GET /health", "getHealth")
            .doc(
                "Returns `OK` if this node is healthy, or else status 503 with the reason as \
                 text.",
            )
            .returns(200, TEXT),
        Operation::new("GET /metrics", "getMetrics")
            .doc("Returns this node's metrics in Prometheus's text format.")
            .returns(200, TEXT),
        Operation::new("GET /doctor", "diagnoseNode")
            .doc("Compares this node's kernel configuration with the cluster's state.")
            .returns(200, json::<wire::Diagnosis>()),
        Operation::new("GET /swarm/problems", "listProblems")
            .doc("Lists the current problems, as `shoal status` does.")
            .with(selection)
            .returns(200, json::<Vec<wire::Problem>>()),
        Operation::new("GET /swarm/overview", "getOverview")
            .doc("Returns the cluster's totals and the requested tables.")
            .with(selection)
            .optional::<String>(
                "tables",
                "A comma-separated list of `problems`, `stacks`, `services`, `tasks`, `nodes`, \
                 `routes`, `volumes`, `runs` and `schedules` (only the scheduled jobs, in \
                 `Services`).",
            )
            .optional::<String>(
                "search",
                "Selects the first table's rows that contain this text.",
            )
            .optional::<String>(
                "sort",
                "Orders the first table by `name`, `condition`, `tasks`, `cpu`, `memory` or \
                 `time`. A leading `-` reverses the order.",
            )
            .optional::<bool>("details", "Adds URLs, releases, backups and recent deployments, and the followed stacks that have no services.")
.optional::<u64>("offset", "The number of rows to skip in the first table.")
            .optional::<u64>("limit", "The number of rows per table; 100 by default.")
            .optional::<String>(
                "after",
                "The `Tag` of the previous response. The daemon then responds when the content \
                 changes, or after 20 seconds.",
            )
            .returns(200, json::<wire::Overview>()),
        Operation::new("POST /nodes/{id}/retire", "retireNode")
            .doc("Performs the next step of a node's retirement. Repeat it until no step remains.")
            .optional::<bool>("dryRun", "Changes nothing.")
            .accepts(json::<wire::RetireRequest>())
            .returns(200, json::<wire::RetirePlan>()),
        Operation::new("GET /swarm/balance", "getBalancePlan")
            .doc("Lists the moves of tasks and volumes that would balance the nodes.")
            .returns(200, json::<wire::BalancePlan>()),
        Operation::new("POST /tasks/{id}/move", "moveTask")
            .doc("Starts to move a stateless task of a project to another node.")
            .required::<String>("node", "The ID or name of the new node."),
        Operation::new("POST /swarm/reset-clock", "resetClock")
            .doc("Sets the cluster's time back to the leader's clock."),
    ]
}

fn usage() -> Vec<Operation> {
    vec![
        Operation::new("GET /containers/{id}/history", "getContainerHistory")
            .doc(
                "Returns a container's usage over time. A manager forwards the request to a \
                 task's node.",
            )
            .with(period)
            .returns(200, json::<wire::UsageHistory>()),
        Operation::new("GET /swarm/logs", "searchLogs")
            .doc(
                "Returns the lines of a stack or service from all nodes, merged by time. Each is a \
                 JSON object with `Time`, `Service`, `Replica`, `Task`, `Node`, `NodeID`, `Stderr` \
                 and `Text`; empty fields are omitted. An object with `Error` names a node whose \
                 lines are missing. One with `CaughtUp` follows the stored lines, so a response \
                 without it is incomplete.",
            )
            .optional::<String>("stack", "The stack. Required without `service-id`.")
            .optional::<String>("service", "A service's short name. It may be repeated.")
            .optional::<String>("service-id", "A service's full ID.")
            .optional::<String>("task", "A task's full ID.")
            .optional::<u64>("replica", "A replica's number.")
            .optional::<String>("since", "A Unix time or an RFC 3339 time.")
            .optional::<String>("until", "Like `since`. It excludes `follow`.")
            .optional::<u64>("tail", "Returns only this many of the newest matches.")
            .optional::<String>("grep", "A regular expression for the text.")
            .optional::<bool>("ignore-case", "Applies to `grep`.")
            .optional::<u64>(
                "context",
                "Adds this many of a task's lines before and after each match. It excludes `tail` \
                 and `follow`.",
            )
            .optional::<bool>("follow", "Streams new lines until the leader changes.")
            .returns(200, JSON_LINES),
        Operation::new("GET /services/{id}/history", "getServiceHistory")
            .doc("Returns the usage of all tasks of a service over time.")
            .with(period)
            .returns(200, json::<wire::UsageHistory>()),
        Operation::new("GET /services/{id}/usage", "getServiceUsage")
            .doc("Returns the newest sample of each running task, and the request rates.")
            .returns(200, json::<wire::ServiceUsage>()),
    ]
}

fn deployments() -> Vec<Operation> {
    vec![
        Operation::new("POST /swarm/check", "checkDeployment")
            .doc(
                "Reports which objects of a deployment the cluster would refuse, and changes \
                 nothing. The secrets and configs that services name are assumed to exist.",
            )
            .optional::<bool>(
                "hostPaths",
                "Also asks the nodes about the services' host paths.",
            )
            .optional::<String>("timezone", "Fails unless the leader knows this time zone.")
            .accepts(json::<wire::DeploymentCheck>())
            .returns(200, json::<wire::DeploymentVerdict>()),
        Operation::new("POST /host-paths/check", "checkHostPaths")
            .doc(
                "Reports whether each path on this node holds `Nothing`, only `Directories`, or \
                 `Files`. It accepts 1,000 paths, and omits those that it cannot read.",
            )
            .accepts(json::<wire::HostPathCheck>())
            .returns(200, json::<wire::Map>()),
        Operation::new("GET /swarm/deployments", "listDeployments")
            .doc("Returns a stack's activity, deployments and lease.")
            .required::<String>("stack", "The name of the stack.")
            .returns(200, json::<wire::Deployments>()),
        Operation::new("GET /swarm/deployments/history", "getDeploymentHistory")
            .doc("Returns a stack's deployments, including those that failed.")
            .required::<String>("stack", "The name of the stack.")
            .returns(200, json::<wire::DeploymentHistory>()),
        Operation::new("POST /swarm/stacks/{name}/checks", "checkStack")
            .doc("Observes a project's services, and lists what they no longer do.")
            .accepts(json::<wire::ChecksRequest>())
            .returns(200, json::<wire::Checks>()),
        Operation::new("POST /swarm/stacks/{name}/acceptance", "acceptLosses")
            .doc("Does the same, and allows `Accept` together with `Learn`. It is audited.")
            .accepts(json::<wire::ChecksRequest>())
            .returns(200, json::<wire::Checks>()),
        Operation::new("GET /swarm/image-traits", "getImageTraits")
            .doc("Reads what an image says about its data, without pulling it.")
            .required::<String>("image", "The reference of the image.")
            .returns(200, json::<shoal_types::behavior::ImageTraits>()),
        Operation::new("POST /swarm/leases/create", "createLease")
            .doc(
                "Acquires a stack's lease. The status is 409 while the lease is held, and 400 if \
                 the project's activity excludes the action.",
            )
            .accepts(json::<wire::LeaseSpec>())
            .returns(201, json::<wire::Created>()),
        Operation::new("POST /swarm/leases/{id}/renew", "renewLease")
            .doc("Renews a lease, which otherwise expires after 20 seconds.")
            .optional::<String>("undoing", "Why the holder undoes its deployment. This confirms a cancellation.")
            .returns(200, json::<wire::LeaseRenewed>()),
        Operation::new("POST /swarm/stacks/{name}/cancel", "cancelDeployment")
            .doc("Requests that the running or unfinished deployment is undone, and does not wait for that.")
            .accepts(json::<wire::CancelRequest>()),
        Operation::new("POST /swarm/stacks/{name}/abort", "abortTasks")
            .doc("Stops migrations, and ends their PostgreSQL sessions and those whose client has gone.")
            .accepts(json::<wire::AbortRequest>()),
        Operation::new("POST /swarm/leases/{id}/release", "releaseLease")
            .doc("Ends a deployment. The outcome `deployed` records the named services.")
            .accepts(json::<wire::LeaseRelease>())
            .returns(200, json::<wire::LeaseReleased>()),
        Operation::new("GET /swarm/variables", "listVariables")
            .doc("Returns a stack's variables.")
            .required::<String>(
                "stack",
                "The name of the stack, or a pattern such as `pr-*`.",
            )
            .optional::<bool>("preview", "Adds the variables of matching patterns.")
            .returns(200, json::<Vec<wire::Variable>>()),
        Operation::new("POST /swarm/variables/check", "checkVariables")
            .doc("Returns the variables that an update would result in, and stores nothing.")
            .required::<String>("stack", "The name of the stack.")
            .accepts(json::<wire::VariableUpdate>())
            .returns(200, json::<Vec<wire::Variable>>()),
        Operation::new("POST /swarm/variables/update", "updateVariables")
            .doc("Applies all changes or none. Services get them with their next deployment.")
            .required::<String>(
                "stack",
                "The name of the stack, or a pattern such as `pr-*`.",
            )
            .optional::<String>("copy", "Also sets all variables of this other stack.")
            .accepts(json::<wire::VariableUpdate>())
            .returns(200, json::<Vec<wire::Variable>>()),
        Operation::new("GET /swarm/stacks", "listStacks")
            .doc("Lists the stacks that expire or are being removed.")
            .returns(200, json::<Vec<wire::StackStatus>>()),
        Operation::new("GET /swarm/stacks/{name}/expiry", "planStackExpiry")
            .doc("Returns the expiry that a new lease would set, or the reason for refusing it.")
            .optional::<String>("lifetime", "The `Lifetime` of that lease.")
            .returns(200, json::<wire::ExpiryPlan>()),
        Operation::new("GET /swarm/stacks/{name}/images", "checkStackImages")
            .doc("Compares the image of each service with its tag, using the stored credentials.")
            .returns(200, json::<Vec<wire::ImageStatus>>()),
        Operation::new("POST /swarm/stacks/{name}/removal", "removeStack")
            .doc("Starts to remove a stack with its volumes, variables, logs and images.")
            .optional::<String>(
                "accept",
                "The ID of a hazard of the plan, without which the removal is refused.",
            )
            .returns(204, Body::Empty),
        Operation::new("GET /swarm/stacks/{name}/removal", "getStackRemoval")
            .doc("Returns the progress of a removal, and its result for ten minutes.")
            .optional::<bool>("plan", "Lists the volumes that a removal would concern.")
            .returns(200, json::<wire::StackRemoval>()),
        Operation::new("POST /swarm/stacks/{name}/fork", "createFork")
            .doc("Starts to create `name` as an isolated copy of another stack.")
            .optional::<bool>("dryRun", "Only checks the request, and measures the data.")
            .accepts(json::<wire::ForkRequest>())
            .returns(200, json::<wire::ForkStatus>()),
        Operation::new("GET /swarm/stacks/{name}/fork", "getFork")
            .doc("Returns the state of a fork, or why it has ended.")
            .returns(200, json::<wire::ForkStatus>()),
        Operation::new("POST /swarm/stacks/{name}/fork/renewal", "renewFork")
            .doc("Restarts the countdown to a fork's expiry.")
            .returns(204, Body::Empty),
        Operation::new("POST /project-files", "storeProjectFiles")
            .doc(
                "Stores a project's files as an image, and returns its ID. The archive must be \
                 uncompressed and start with the entry `.`.",
            )
            .with(archive)
            .optional::<String>(
                "copy",
                "An image of files that replaces the body and digest.",
            )
            .optional::<bool>(
                "times",
                "Stores a second image of an archive that was received before. The body is then \
                 a JSON list with `null` or `[[SECONDS, NANOSECONDS], HAS_HOLES]` for each member.",
            )
            .optional::<bool>(
                "parts",
                "The body is a line with a JSON list of up to 256 `{\"Digest\", \"Size\"}`, followed \
                 by those parts of the archive. A size of 0 selects a stored part. `digest` is \
                 that of the parts' digests, separated by spaces.",
            )
            .accepts(TAR)
            .returns(200, json::<wire::Committed>()),
        Operation::new("POST /project-files/missing", "findMissingParts")
            .doc("Takes the digests of an archive's parts, and returns those that this manager lacks.")
            .with(archive)
            .accepts(json::<Vec<String>>())
            .returns(200, json::<Vec<String>>()),
        Operation::new("GET /project-files", "findProjectFiles")
            .doc("Returns the image's ID if this manager has received the archive before.")
            .with(archive)
            .returns(200, json::<wire::Committed>()),
    ]
}

fn services() -> Vec<Operation> {
    vec![
        Operation::new("POST /services/{id}/run", "runService")
            .doc("Starts a run of a scheduled job, and returns without waiting.")
            .returns(200, json::<wire::RunStarted>()),
        Operation::new("POST /services/{id}/one-off", "createOneOff")
            .doc("Prepares a container for a one-off command. A deploy token needs `--allow exec`.")
            .accepts(json::<wire::OneOffRequest>())
            .returns(200, json::<wire::OneOffCreated>()),
        Operation::new("POST /containers/{id}/one-off", "startOneOff")
            .doc("Runs a prepared one-off command for as long as the connection lasts.")
            .header("Upgrade", "`shoal-channel`")
            .returns(101, Body::Empty),
        Operation::new("POST /containers/{id}/forward", "forwardPorts")
            .doc("Carries TCP connections to a container. A deploy token needs `--allow exec`.")
            .optional::<String>("ports", "Ports that must be open, separated by commas.")
            .header("Upgrade", "`shoal-channel`")
            .returns(101, Body::Empty),
        Operation::new("POST /services/{id}/hold", "holdService")
            .doc("Ends a service's tasks without changing its spec.")
            .header(
                "X-Shoal-Lease",
                "The ID of the lease of the service's project.",
            )
            .accepts(json::<shoal_types::object::project::Hold>()),
        Operation::new("DELETE /services/{id}/hold", "releaseService")
            .doc("Starts a held service again.")
            .header(
                "X-Shoal-Lease",
                "The ID of the lease of the service's project.",
            ),
        Operation::new("POST /services/{id}/registry-auth", "setRegistryAuth")
            .doc("Replaces a service's registry credentials without replacing its tasks.")
            .required::<u64>("version", "The service's `Version.Index`.")
            .header(
                "X-Registry-Auth",
                "The credentials in Docker's format; at most 64 KiB.",
            )
            .returns(200, json::<wire::RegistryAuthSet>()),
    ]
}

fn images() -> Vec<Operation> {
    vec![
        Operation::new("POST /images/{*name}/share", "shareImage")
            .doc("Copies an image to this manager. `{name}` must not have a digest.")
            .required::<String>("from", "The node that has the image.")
            .returns(201, Body::Empty),
        Operation::new("GET /services/{id}/image-copies", "listImageCopies")
            .doc(
                "Lists the copies of a service's cluster image, or of its project files if those \
                 have fewer.",
            )
            .returns(200, json::<wire::ImageCopies>()),
    ]
}

fn snapshots() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/volumes/{name}/snapshots", "listSnapshots")
            .doc("Lists a volume's snapshots on all nodes, oldest first.")
            .returns(200, json::<wire::SnapshotList>()),
        Operation::new("POST /swarm/volumes/{name}/snapshots", "createSnapshot")
            .doc(
                "Takes a snapshot of the volume and of the other protected volumes of its tasks. \
                 Without `BeforeMigration`, it requires the admin role.",
            )
            .accepts(json::<wire::SnapshotCreate>())
            .returns(200, json::<Vec<wire::VolumeSnapshot>>()),
        Operation::new(
            "DELETE /swarm/volumes/{name}/snapshots/{snapshot}",
            "removeSnapshot",
        )
        .doc("Removes a snapshot."),
        Operation::new("POST /swarm/volumes/{name}/restore", "restoreVolume")
            .doc("Starts a restore from a snapshot or backup, and returns without waiting.")
            .with(dry_run)
            .accepts(json::<wire::RestoreRequest>())
            .returns(200, json::<wire::RestorePlan>()),
        Operation::new("GET /swarm/volumes/{name}/restore", "getRestore")
            .doc("Returns the progress or the result of the last restore into the volume.")
            .returns(200, json::<wire::RestoreStatus>()),
        Operation::new("DELETE /swarm/volumes/{name}/restore", "cancelRestore")
            .doc("Cancels a restore, unless the node is already replacing the data."),
    ]
}

fn points() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/stacks/{name}/points", "listRestorePoints")
            .doc("Lists the restore points of a project, on the nodes and in the backups.")
            .returns(200, json::<wire::RestorePointList>()),
        Operation::new("POST /swarm/stacks/{name}/points", "createRestorePoint")
            .doc("Takes the local restore point that precedes a deployment.")
            .optional::<bool>("all", "Also copies the unprotected volumes.")
            .returns(200, json::<wire::RestorePointCreated>()),
        Operation::new("POST /swarm/stacks/{name}/restore", "restoreProject")
            .doc("Starts to return a project to a restore point, and returns without waiting. Fails with 409 unless `Accept` names each hazard that a dry run lists.")
            .with(dry_run)
            .accepts(json::<wire::ProjectRestoreRequest>())
            .returns(200, json::<wire::ProjectRestorePlan>()),
        Operation::new("POST /swarm/stacks/{name}/data", "copyProjectData")
            .doc("Starts a restore that gives a project the data which a fork has prepared, or undoes the last one. A token needs to have created that fork or restore.")
            .with(dry_run)
            .accepts(json::<wire::DataCopyRequest>())
            .returns(200, json::<wire::ProjectRestorePlan>()),
        Operation::new("GET /swarm/stacks/{name}/restore", "getProjectRestore")
            .doc("Returns the progress or the result of the project's last restore.")
            .returns(200, json::<wire::ProjectRestoreStatus>()),
        Operation::new(
            "DELETE /swarm/stacks/{name}/restore",
            "cancelProjectRestore",
        )
        .doc("Cancels a restore, unless the nodes are already replacing the data."),
    ]
}

fn following() -> Vec<Operation> {
    vec![
        Operation::new("POST /swarm/stacks/{name}/follow/keys", "getFollowKeys")
            .doc("Returns the project's deploy key, which it generates once, and the server's key.")
            .accepts(json::<wire::FollowRequest>())
            .returns(200, json::<wire::FollowKeys>()),
        Operation::new("POST /swarm/stacks/{name}/follow/plan", "planFollow")
            .doc("Fetches the repository, builds its images and plans its deployment.")
            .accepts(json::<wire::FollowRequest>())
            .returns(200, json::<wire::UpdateResult>()),
        Operation::new("POST /swarm/stacks/{name}/follow", "followRepository")
            .doc("Follows a repository, and starts to deploy its newest commit.")
            .accepts(json::<wire::FollowRequest>())
            .returns(200, json::<wire::FollowStatus>()),
        Operation::new("GET /swarm/stacks/{name}/follow", "getFollowStatus")
            .doc("Returns what the project follows, and the results of its last updates.")
            .optional::<bool>(
                "access",
                "Adds the exceptions that the running services use.",
            )
            .returns(200, json::<wire::FollowStatus>()),
        Operation::new("POST /swarm/stacks/{name}/sync", "syncProject")
            .doc("Polls the repository now, and returns without waiting for the deployment.")
            .accepts(json::<wire::SyncRequest>())
            .returns(200, json::<wire::FollowStatus>()),
        Operation::new("POST /swarm/stacks/{name}/sync/plan", "planSync")
            .doc("Plans the deployment of the newest commit.")
            .returns(200, json::<wire::UpdateResult>()),
        Operation::new("GET /swarm/stacks/{name}/promotion", "inspectPromotion")
            .doc("Returns the live images of a stack, for another one that takes them.")
            .returns(200, json::<shoal_types::promotion::Promotion>()),
        Operation::new("GET /swarm/forges", "listForges")
            .doc("Returns the connected forges.")
            .returns(200, json::<Vec<wire::Forge>>()),
        Operation::new("POST /swarm/forges", "addForge")
            .doc("Tests a token, and stores it for the forge in place of any earlier one.")
            .accepts(json::<wire::ForgeSpec>())
            .returns(200, json::<wire::Forge>()),
        Operation::new("DELETE /swarm/forges", "removeForge")
            .doc("Deletes the token of a forge that no project needs.")
            .required::<String>("url", "The forge's web address."),
        Operation::new("DELETE /swarm/stacks/{name}/follow", "unfollowRepository")
            .doc("Forgets the repository and its credentials, and cancels its deployment."),
        Operation::new(
            "POST /swarm/stacks/{name}/logins/{registry}",
            "storeProjectLogin",
        )
        .doc("Stores a login for the project's pulls and builds.")
        .header("X-Registry-Auth", "The login, as in Docker's API."),
        Operation::new(
            "DELETE /swarm/stacks/{name}/logins/{registry}",
            "removeProjectLogin",
        )
        .doc("Deletes the project's login for this registry."),
    ]
}

fn volumes() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/volumes", "listSwarmVolumes")
            .doc("Lists the named volumes of all nodes.")
            .optional::<String>("filters", "Accepts `name`.")
            .returns(200, json::<Vec<wire::SwarmVolume>>()),
        Operation::new("GET /swarm/volumes/{name}", "getSwarmVolume")
            .doc("Returns a volume's home and copies.")
            .returns(200, json::<wire::SwarmVolume>()),
        Operation::new("POST /swarm/volumes/{name}/move", "moveVolume")
            .doc("Starts a move, and returns without waiting.")
            .required::<String>("node", "The destination."),
        Operation::new("POST /swarm/volumes/{name}/home", "setVolumeHome")
            .doc("Sets a volume's home without copying data.")
            .required::<String>("node", "The new home."),
        Operation::new("POST /swarm/volumes/{name}/release", "releaseVolume")
            .doc("Removes a volume's home, so that its tasks can start without the data."),
        Operation::new("POST /swarm/volumes/{name}/failover", "failOverVolume")
            .doc("Makes a replica the volume's home. Writes since its last round are lost.")
            .optional::<String>("node", "The new home. The default has the newest data.")
            .optional::<String>("from", "Fails unless this node is still the home.")
            .optional::<bool>("force", "Permits a failover from a home that is up.")
            .optional::<bool>("dryRun", "Changes nothing.")
            .returns(200, json::<wire::VolumeFailover>()),
        Operation::new("GET /volumes/{name}/export", "exportVolume")
            .doc("Returns a volume's files as they are at one instant. An error during the transfer aborts the connection.")
            .with(copy)
            .optional::<bool>("live", "Reads the files while containers change them.")
            .optional::<bool>("pause", "Pauses the writers until the archive ends, instead of making a copy.")
            .optional::<bool>("copy", "Overrides `pause`, which then affects only nodes that cannot make a copy.")
            .optional::<bool>(
                "idle",
                "Fails with status 409 while a container uses the copy.",
            )
            .returns(200, TAR),
        Operation::new("POST /volumes/{name}/import", "importVolume")
            .doc("Fills a volume from an archive.")
            .with(copy)
            .optional::<String>(
                "stack",
                "The volume's stack. Its name must start with `STACK_`.",
            )
            .accepts(TAR)
            .returns(200, json::<wire::Volume>()),
        Operation::new("POST /volumes/{name}/copy", "copyVolume")
            .doc(
                "Copies a volume without writers to a new one on the same node. Without `to`, it \
                 makes a draft while containers run, so that the copy has only the changes left. \
                 The node keeps a draft for an hour.",
            )
            .with(copy)
            .optional::<String>("to", "The name of the new volume.")
            .optional::<String>("stack", "The stack of the new volume, whose name must start with `STACK_`.")
            .optional::<bool>("discard", "Only deletes the draft.")
            .returns(204, Body::Empty),
        Operation::new("POST /volumes/{name}/receive", "receiveVolume")
            .doc(
                "Checks that `shoal migrate` may fill a volume: it is new, or is unused and has \
                 the same origin. With `Upgrade: tcp`, the connection then carries one pass of \
                 an internal protocol.",
            )
            .with(copy)
            .required::<String>("origin", "Identifies the Docker host.")
            .optional::<String>("stack", "The stack of a new volume.")
            .optional::<String>("part", "Fills only this top-level directory.")
            .optional::<bool>("final", "Verifies every block.")
            .returns(200, json::<wire::VolumeSpace>()),
        Operation::new("POST /swarm/recover", "recoverSwarm")
            .doc(
                "Fills an empty swarm from the backup of a lost one, and starts the restores of \
                 its volumes. An equal request continues an interrupted recovery.",
            )
            .with(dry_run)
            .accepts(json::<wire::RecoveryRequest>())
            .returns(200, json::<wire::RecoveryPlan>()),
        Operation::new("POST /swarm/volumes/{name}/gather", "gatherVolume")
            .doc(
                "Gathers the tasks of a split volume on one node, and lists the copies to merge \
                 there. `shoal volume merge` then calls `export`, `merge` and `set-aside` for \
                 each copy.",
            )
            .with(dry_run)
            .returns(200, json::<Vec<wire::VolumeMergePlan>>()),
        Operation::new("POST /volumes/{name}/merge", "mergeVolume")
            .doc("Adds the files of an archive that the volume lacks.")
            .with(copy)
            .with(dry_run)
            .accepts(TAR)
            .returns(200, json::<wire::VolumeMerged>()),
        Operation::new("POST /volumes/{name}/set-aside", "setVolumeAside")
            .doc("Renames a copy that has been merged into another.")
            .with(copy)
            .required::<String>("digest", "The `Digest` that the merge returned.")
            .returns(200, json::<wire::Volume>()),
    ]
}

fn routes() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/routes", "listRoutes")
            .doc("Lists the routes with their states and certificates.")
            .optional::<String>("filters", "Accepts `host`, `service` and `stack`.")
            .returns(200, json::<Vec<wire::Route>>()),
        Operation::new("POST /swarm/routes/retry", "retryCertificate")
            .doc("Ends the wait after a failed certificate order.")
            .required::<String>("host", "The host of one of the caller's routes.")
            .returns(204, Body::Empty),
        Operation::new("POST /swarm/stacks/{name}/maintenance", "startMaintenance")
            .doc("Answers a stack's routes with a 503 page. Waits until the routers do so.")
            .optional::<String>("user", "The person to record in the history.")
            .accepts(json::<wire::MaintenanceSpec>())
            .returns(200, json::<wire::MaintenanceChanged>()),
        Operation::new("DELETE /swarm/stacks/{name}/maintenance", "endMaintenance")
            .doc("Ends a stack's maintenance, and waits for the routers.")
            .optional::<String>("user", "The person to record in the history.")
            .returns(200, json::<wire::MaintenanceChanged>()),
        Operation::new("GET /swarm/stacks/{name}/responses", "getStackResponses")
            .doc("Reads each router's counts of a stack's requests and errors.")
            .returns(200, json::<wire::StackResponses>()),
        Operation::new("GET /swarm/stacks/{name}/requests", "getStackRequests")
            .doc("Returns the number, errors and times of a stack's requests for each path.")
            .optional::<String>("service", "A service's name. It may be repeated.")
            .optional::<String>(
                "since",
                "A Unix or RFC 3339 time. The default is an hour ago.",
            )
            .optional::<String>("until", "Like `since`. The default is now.")
            .returns(200, json::<wire::ProjectRequests>()),
        Operation::new("GET /swarm/usage", "getUsage")
            .doc("Returns the resources that each stack has used.")
            .optional::<String>("stack", "Returns only this stack.")
            .optional::<String>(
                "since",
                "A Unix or RFC 3339 time. The default is 30 days ago.",
            )
            .optional::<String>("until", "Like `since`. The default is now.")
            .returns(200, json::<wire::UsageReport>()),
        Operation::new("GET /swarm/router", "getRouter")
            .doc("Returns the router's settings and nodes.")
            .returns(200, json::<wire::Router>()),
        Operation::new("POST /swarm/router/update", "updateRouter")
            .doc("Replaces the settings of all routers.")
            .required::<u64>("version", "The router's `Version.Index`.")
            .accepts(json::<wire::RouterSpec>())
            .returns(200, json::<wire::RouterUpdated>()),
        Operation::new("GET /swarm/router/logs", "getRouterLogs")
            .doc("Returns one node's access log, with a JSON object per line.")
            .with(log_node)
            .optional::<String>("tail", "A number of lines, or `all` (the default).")
            .optional::<bool>("follow", "Keeps streaming new lines.")
            .returns(200, JSON_LINES),
    ]
}

fn backups() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/backups", "getBackupOverview")
            .doc("Returns the state of all backups, without reading the target.")
            .returns(200, json::<wire::BackupOverview>()),
        Operation::new("POST /swarm/backups/prepare", "prepareBackups")
            .doc("Tests a target, creates a directory's marker, and returns SFTP host keys.")
            .accepts(json::<wire::BackupSetup>())
            .returns(200, json::<wire::BackupPreview>()),
        Operation::new("POST /swarm/backups/enable", "enableBackups")
            .doc("Tests a prepared target from every node, and turns backups on.")
            .accepts(json::<wire::BackupSetup>())
            .returns(200, json::<wire::BackupsEnabled>()),
        Operation::new("POST /swarm/backups/disable", "disableBackups")
            .doc("Turns backups off, and keeps the existing ones.")
            .returns(204, Body::Empty),
        Operation::new("POST /swarm/backups/rules", "setBackupRules")
            .doc("Includes data in the backups, or excludes it.")
            .accepts(json::<wire::BackupRuleChange>())
            .returns(200, json::<wire::BackupOverview>()),
        Operation::new("POST /swarm/backups/run", "runBackups")
            .doc("Requests backups. Returns for each name the value of `Runs` after its run.")
            .accepts(json::<wire::BackupRunRequest>())
            .returns(200, json::<std::collections::BTreeMap<String, u64>>()),
        Operation::new("GET /swarm/backups/{name}/list", "listBackups")
            .doc("Lists the backups at the target, oldest first.")
            .returns(200, json::<Vec<wire::StoredBackup>>()),
        Operation::new("POST /swarm/backups/{name}/verify", "verifyBackup")
            .doc("Tests a backup, with progress as for a pull. Only a line with `aux` is success.")
            .optional::<String>("id", "The backup. The default is the newest.")
            .optional::<bool>("start", "Also runs a task's image on the restored data.")
            .optional::<bool>("all-data", "Also reads the data of all other backups.")
            .returns(200, JSON_LINES),
        Operation::new("POST /swarm/backups/{name}/remove", "removeBackups")
            .doc("Removes backups and their data, and returns their IDs.")
            .accepts(json::<wire::BackupRemoval>())
            .returns(200, json::<Vec<String>>()),
    ]
}

fn alerts() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/alerts", "listAlerts")
            .doc("Lists the alerts.")
            .returns(200, json::<Vec<wire::Alert>>()),
        Operation::new("POST /swarm/alerts/create", "createAlert")
            .doc("Creates an alert.")
            .accepts(json::<wire::AlertSpec>())
            .returns(201, json::<wire::Created>()),
        Operation::new("POST /swarm/alerts/{id}/test", "testAlert")
            .doc("Sends a test message. The status is 502 if the receiver does not accept it.")
            .returns(204, Body::Empty),
        Operation::new("DELETE /swarm/alerts/{id}", "removeAlert")
            .doc("Removes an alert.")
            .returns(204, Body::Empty),
    ]
}

fn access() -> Vec<Operation> {
    vec![
        Operation::new("GET /whoami", "getIdentity")
            .doc("Returns the caller's token name, role, stack and expiry.")
            .returns(200, json::<wire::Identity>()),
        Operation::new("GET /swarm/api-authority", "getApiAuthority")
            .doc("Returns the API's CA. The status is 404 while the cluster has none.")
            .returns(200, json::<wire::ApiAuthority>()),
        Operation::new("GET /swarm/api-access", "getApiAccess")
            .doc("Returns the ports on which the managers accept tokens.")
            .returns(200, json::<wire::ApiAccess>()),
        Operation::new("POST /swarm/api-access", "setApiAccess")
            .doc("Opens or closes a port for tokens on every manager.")
            .accepts(json::<wire::ApiAccess>()),
        Operation::new("GET /swarm/tokens", "listTokens")
            .doc("Lists the tokens, without their text.")
            .returns(200, json::<Vec<wire::Token>>()),
        Operation::new("POST /swarm/tokens/create", "createToken")
            .doc("Creates a token.")
            .accepts(json::<wire::TokenSpec>())
            .returns(201, json::<wire::TokenCreated>()),
        Operation::new("DELETE /swarm/tokens/{id}", "removeToken")
            .doc("Revokes a token.")
            .optional::<String>("user", "The person to record in the history.")
            .returns(204, Body::Empty),
        Operation::new("GET /audit", "listAuditEntries")
            .doc("Returns the newest entries of one manager's audit log.")
            .with(log_node)
            .optional::<String>("since", "The earliest time, in Unix seconds or RFC 3339.")
            .optional::<String>("until", "The latest time.")
            .optional::<u64>(
                "tail",
                "The number of entries, from 1 to 10,000 (the default).",
            )
            .optional::<String>("filters", "Accepts `token`, and `object` as a prefix.")
            .returns(200, json::<Vec<wire::AuditEntry>>()),
    ]
}

fn selection(operation: Operation) -> Operation {
    operation
        .optional::<String>("stack", "Selects the rows of one stack.")
        .optional::<String>("service", "Selects the rows of one service.")
        .optional::<String>("node", "Selects the rows of one node.")
}

fn period(operation: Operation) -> Operation {
    operation.optional::<String>("period", "`hour` (the default) or `day`.")
}

fn archive(operation: Operation) -> Operation {
    operation
        .required::<String>("stack", "The name of the stack; at most 100 bytes.")
        .required::<String>("digest", "The archive's digest, as `sha256:HEX`.")
}

fn copy(operation: Operation) -> Operation {
    operation.optional::<String>("node", "Selects the copy on this node.")
}

fn dry_run(operation: Operation) -> Operation {
    operation.optional::<bool>("dryRun", "Reports the result, and changes nothing.")
}

fn log_node(operation: Operation) -> Operation {
    operation.optional::<String>("node", "By default, the node that receives the request.")
}
