//! The expiry and removal of stacks, and the port for CI jobs. Docker lacks these objects.

use super::{
    common::{Map, object},
    time::Time,
};

/// The request header that selects one stack of a token for a pattern, such as `pr-*`.
pub const STACK_HEADER: &str = "x-shoal-stack";

/// The lifetime that removes a stack's expiry.
pub const NEVER_EXPIRES: i64 = -1;

object! {
    /// A stack that expires, or that is being removed.
    StackStatus {
        name: String = "Name";
        /// An estimate. It is absent during a removal, and while the expiry is suspended.
        expires_at: Option<Time> = "ExpiresAt" omitempty;
        is_removing: bool = "Removing";
        /// The stack that this one is a fork of.
        fork_of: String = "ForkOf" omitempty;
        /// The purpose of a fork.
        purpose: String = "Purpose" omitempty;
    }

    ForkRequest {
        /// The stack to copy.
        source: String = "Source";
        /// `debugging` (the default), `preview` or `rehearsal`.
        purpose: String = "Purpose" omitempty;
        /// In nanoseconds. 0 selects one day, or two minutes for a rehearsal.
        lifetime: i64 = "Lifetime" omitempty;
        /// The source's volumes and host paths whose data is not copied.
        empty: Vec<String> = "Empty" omitempty;
        /// Further volumes and host paths to copy if they exist, because a new release mounts them.
        extra: Vec<String> = "Extra" omitempty;
        /// For a rehearsal: other stacks to copy too. A token needs `fork=STACK` for each.
        include: Vec<String> = "Include" omitempty;
        /// For a rehearsal: the full names of the services to leave out.
        exclude: Vec<String> = "Exclude" omitempty;
        /// For a rehearsal: variables for the source's services.
        environment: super::Map = "Environment" omitempty;
        /// For a rehearsal: the stack whose data the copy gets. A token needs `fork=STACK`. The
        /// services start without tasks.
        data_from: String = "DataFrom" omitempty;
        /// Takes the data from the newest complete restore point up to this time.
        at: Option<Time> = "At" omitempty;
        /// Takes the data from the restore point with this ID.
        point: String = "Point" omitempty;
        /// The user name for the history.
        user: String = "User" omitempty;
    }

    /// An isolated copy of a stack.
    ForkStatus {
        name: String = "Name";
        source: String = "Source";
        purpose: String = "Purpose";
        /// The data is copied, and the services exist.
        is_ready: bool = "Ready";
        /// Why the fork has ended.
        error: String = "Error" omitempty;
        volumes: Vec<ForkVolume> = "Volumes";
        /// The host paths that the fork has as volumes.
        paths: Vec<String> = "Paths" omitempty;
        /// Those of `Paths` that come from the restore point.
        restored_paths: Vec<String> = "RestoredPaths" omitempty;
        /// The ID of the restore point that the data comes from.
        point: String = "Point" omitempty;
        point_time: Option<Time> = "PointTime" omitempty;
        /// The source's volumes and host paths whose data was not copied.
        empty: Vec<String> = "Empty" omitempty;
        /// How the fork differs from its source.
        notes: Vec<String> = "Notes";
        expires_at: Option<Time> = "ExpiresAt" omitempty;
    }

    ForkVolume {
        name: String = "Name";
        /// The volume or host path that it is a copy of.
        source: String = "Source";
        /// The hostname of the node that has both.
        node: String = "Node";
        /// 0 for the data of a restore point.
        bytes: u64 = "Bytes";
        /// With `DataFrom`: the volume of the source that it is prepared for.
        replaces: String = "Replaces" omitempty;
    }

    /// The expiry that a deployment would give to its stack.
    ExpiryPlan {
        /// In nanoseconds. With 0, the stack will not expire.
        lifetime: i64 = "Lifetime";
        /// The stack has an expiry now.
        has_expiry: bool = "HasExpiry";
    }

    /// The progress of a stack's removal.
    StackRemoval {
        /// The kinds and names of up to 1,000 objects, such as `volume shop_data`.
        removed: Vec<String> = "Removed";
        /// The objects that stay, each with the reason.
        kept: Map = "Kept";
        /// The hostnames of the nodes that delete their part when they return.
        down_nodes: Vec<String> = "DownNodes";
        /// The last error of each node that has failed. The leader keeps trying.
        errors: Map = "Errors";
        /// Tasks are stopping, or nodes are deleting data.
        is_running: bool = "Running";
        /// In a plan, the losses that the removal must accept, by ID.
        hazards: Map = "Hazards";
    }

    /// The port on which all managers accept tokens.
    ApiAccess {
        /// 0 closes the port.
        port: u16 = "Port";
        /// Ignored in a request.
        managers: Vec<ApiListener> = "Managers" omitempty;
    }

    ApiListener {
        hostname: String = "Hostname";
        addr: String = "Addr";
        is_down: bool = "Down";
        /// The setting that the manager has acted on.
        port: u16 = "Port";
        /// Why the manager does not listen on `Port`.
        error: String = "Error" omitempty;
        /// The port of the manager's own `api-addr`.
        configured_port: u16 = "ConfiguredPort" omitempty;
    }
}
