//! One-off commands. Docker lacks these objects.

use super::{ServiceSpec, common::object};

object! {
    /// The body of `POST /services/{id}/one-off`. An absent field keeps the service's setting.
    OneOffRequest {
        cmd: Vec<String> = "Cmd" omitempty;
        /// An empty list removes the entrypoint.
        entrypoint: Option<Vec<String>> = "Entrypoint" omitempty;
        env: Vec<String> = "Env" omitempty;
        user: String = "User" omitempty;
        working_dir: String = "WorkingDir" omitempty;
        /// Without this or the service's setting, the container gets an init process.
        init: Option<bool> = "Init" omitempty;
        tty: bool = "Tty" omitempty;
        rows: u16 = "Rows" omitempty;
        columns: u16 = "Columns" omitempty;
        /// The settings of a service of the same stack that is not deployed, to use instead.
        spec: Option<ServiceSpec> = "Spec" omitempty;
        /// The number of the deployment that `Spec` is from. Its restrictions apply to the command.
        deployment: Option<u64> = "Deployment" omitempty;
    }

    /// The response to `POST /services/{id}/one-off`.
    OneOffCreated {
        /// The ID of the job.
        id: String = "ID";
        /// Absent if the container is not prepared yet. The job's task then reports it.
        container_id: String = "ContainerID" omitempty;
        warnings: Vec<String> = "Warnings" omitempty;
    }
}
