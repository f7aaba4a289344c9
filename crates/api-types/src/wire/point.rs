//! The restore points of a project. Docker lacks these objects.

use super::{
    common::{Map, object},
    time::Time,
};

object! {
    RestorePoint {
        id: String = "ID";
        time: Time = "Time";
        /// `backup`, `deployment` or `restore`.
        cause: String = "Cause";
        is_complete: bool = "Complete";
        /// The number of the deployment that was live. A list omits it for backups.
        deployment: Option<u64> = "Deployment" omitempty;
    }

    RestorePointList {
        /// Newest first.
        points: Vec<RestorePoint> = "Points";
        /// Why the backups are missing from the list.
        error: String = "Error" omitempty;
    }

    RestorePointCreated {
        /// Empty if the project has no data that the point would cover.
        id: String = "ID";
        volumes: Vec<String> = "Volumes";
        /// The volumes that the point lacks, each with the reason.
        missing: Map = "Missing" omitempty;
    }

    /// At most one of `Point`, `At`, `Undo` and `Rollback` is set. The default is the newest point.
    ProjectRestoreRequest {
        point: String = "Point" omitempty;
        at: Option<Time> = "At" omitempty;
        undo: bool = "Undo" omitempty;
        /// Selects the point before the last deployment, or the one at the end of `Deployment`.
        rollback: bool = "Rollback" omitempty;
        deployment: Option<u64> = "Deployment" omitempty;
        /// Allows a point that lacks some of the project's volumes.
        partial: bool = "Partial" omitempty;
        /// Restores only the volumes, and keeps the current services, variables and secrets.
        data_only: bool = "DataOnly" omitempty;
        /// The IDs of the plan's hazards that are intended. Any other one refuses the restore.
        accept: Vec<String> = "Accept" omitempty;
        /// The user name for the history.
        user: String = "User" omitempty;
    }

    /// Replaces a project's data with that of a fork which has `DataFrom`.
    DataCopyRequest {
        /// The name of the fork. Without it, the request undoes the last copy.
        fork: String = "Fork" omitempty;
        /// The IDs of the plan's hazards that are intended.
        accept: Vec<String> = "Accept" omitempty;
        /// The user name for the history.
        user: String = "User" omitempty;
    }

    ProjectRestorePlan {
        /// Identifies the restore in its status. Empty if it has not started.
        id: String = "ID" omitempty;
        point: RestorePoint = "Point";
        changes: Vec<String> = "Changes";
        /// The IDs of the services that the project has afterwards.
        services: Vec<String> = "Services";
        /// The services that the restore installs. Releases before 0.6.0 omit them.
        specs: Vec<super::ServiceSpec> = "Specs" omitempty;
        /// What the restore may damage.
        hazards: Option<Vec<RestoreHazard>> = "Hazards" omitempty;
    }

    RestoreHazard {
        /// The value for `Accept`.
        id: String = "ID";
        service: String = "Service";
        message: String = "Message";
    }

    /// The current or last restore of a project.
    ProjectRestoreStatus {
        id: String = "ID";
        point: String = "Point";
        updated_at: Time = "UpdatedAt";
        /// `staging`, `stopping` or `installing`. Empty once it has ended.
        phase: String = "Phase" omitempty;
        error: String = "Error" omitempty;
        /// The project runs no tasks because of the restore.
        is_stopped: bool = "Stopped" omitempty;
        /// The nodes that the restore waits for, because they are down.
        down_nodes: Vec<String> = "DownNodes" omitempty;
        /// The point that has the replaced state.
        undo: String = "Undo" omitempty;
        /// The progress of the downloads.
        bytes: u64 = "Bytes" omitempty;
        total_bytes: u64 = "TotalBytes" omitempty;
    }
}

impl RestorePoint {
    /// Returns the time rounded up to a second, so that a user who types it selects this point.
    pub fn shown_time(&self) -> jiff::Timestamp {
        let time = self.time.to_jiff().unwrap_or_default();
        let second = time.as_second() + i64::from(time.subsec_nanosecond() > 0);
        jiff::Timestamp::from_second(second).unwrap_or(time)
    }
}
