//! What the services of a project are seen to do. Docker lacks these objects.

use std::collections::BTreeMap;

use shoal_types::behavior::LossKind;

use super::common::object;

object! {
    ChecksRequest {
        /// Request the pages. Otherwise no service gets a connection.
        pages: bool = "Pages";
        /// Remember what works.
        learn: bool = "Learn";
        /// Also list what is lost as problems.
        confirm: bool = "Confirm";
        /// The IDs of losses that are intended. With `Learn`, those facts are forgotten.
        accept: Vec<String> = "Accept";
        /// The dependencies of services whose deployment is not recorded yet.
        depends_on: BTreeMap<String, Vec<String>> = "DependsOn";
    }

    Checks {
        services: Vec<ServiceChecks> = "Services";
        losses: Vec<LostFact> = "Losses";
    }

    /// What one task of a service does.
    ServiceChecks {
        name: String = "Name";
        /// What could not be checked, and why.
        unchecked: String = "Unchecked" omitempty;
        /// Its node has not answered, so another request may see more.
        is_unreachable: bool = "Unreachable" omitempty;
        ports: Vec<u16> = "Ports";
        /// The final status of each route and published port. 0 is an open port, 1000 a redirect
        /// loop, 1001 a timeout, and 1002 a closed port.
        pages: BTreeMap<String, u16> = "Pages";
        mounts: Vec<MountChecks> = "Mounts";
        /// The databases outside all mounts, unless their loss was accepted. They end with the task.
        unmounted_databases: Vec<String> = "UnmountedDatabases" omitempty;
    }

    MountChecks {
        target: String = "Target";
        is_writable: bool = "Writable";
        /// The host path no longer leads to the directory that the task writes to.
        is_replaced: bool = "Replaced" omitempty;
        /// That directory was deleted, rather than moved.
        is_deleted: bool = "Deleted" omitempty;
        /// The mount is a file that no longer has a name on the host, so it ends with the task.
        is_unlinked: bool = "Unlinked" omitempty;
        /// The data directories that the task has open.
        open: Vec<String> = "Open";
        /// The task has none open, and no file is named like a database.
        has_plain_files: bool = "PlainFiles";
        /// The directories at the top of a volume, unless there are too many.
        subdirectories: Option<Vec<String>> = "Subdirectories" omitempty;
    }

    /// Something that a service did, and no longer does.
    LostFact {
        id: String = "ID";
        kind: LossKind = "Kind";
        service: String = "Service";
        message: String = "Message";
        /// The task whose output may explain it.
        task: String = "Task" omitempty;
        /// A service is still starting, so the fact may return.
        is_pending: bool = "Pending" omitempty;
    }
}
