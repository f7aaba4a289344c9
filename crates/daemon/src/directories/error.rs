//! The errors of the data root and the exec root.

use std::{
    io,
    path::{Path, PathBuf},
};

use shoal_manager::KeyError;
use shoal_transport::identity::CredentialsError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{flag} {path:?}: {reason}")]
    Unusable {
        flag: &'static str,
        path: PathBuf,
        reason: &'static str,
    },
    #[error(
        "the data directory {path} is in use by the daemon with pid {pid}: stop that daemon first (kill {pid}), \
         or use another --data-root and --exec-root"
    )]
    InUse { path: PathBuf, pid: String },
    #[error(
        "--exec-root {exec} belongs to the daemon with --data-root {data}, whose containers would be killed; nothing was \
         changed. Use another directory. If that daemon is no longer needed, stop it and run \
         shoal purge --data-root {data} --exec-root {exec}{flag}",
 flag = if shoal_engine::datapath::rootless::is_active() { " --rootless" } else { "" }
    )]
    Taken { exec: PathBuf, data: PathBuf },
    #[error(
        "{flag} {path} is inside {root}, which belongs to another daemon; nothing was changed. Use another directory"
    )]
    Inside {
        flag: &'static str,
        path: PathBuf,
        root: PathBuf,
    },
    #[error(
        "the containers of --data-root {data} were started with --exec-root {exec}; nothing was changed. Use that \
         directory, or reboot the machine before you change it"
    )]
    OtherExecRoot { data: PathBuf, exec: PathBuf },
    #[error(
        "the data directory {path} is a copy of one that another daemon on this machine uses (both are instance \
         {instance}), so this daemon would take over that daemon's containers and networks; nothing was changed. Delete \
         {path}/instance to give the copy its own instance name; the copy owns nothing outside {path}"
    )]
    Copy { path: PathBuf, instance: String },
    #[error("failed to use the encryption key for the swarm's state in {path}")]
    Key {
        path: PathBuf,
        #[source]
        source: KeyError,
    },
    #[error("failed to use the node's certificate in {path}")]
    Credentials {
        path: PathBuf,
        #[source]
        source: CredentialsError,
    },
    #[error("{path} is damaged ({source}); restore it, or move it away to start without a swarm")]
    Damaged {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error(
        "{path} is missing, and this node is in a swarm; nothing was changed: restore the directory \"swarm\" of the data \
         root from a backup, or move it away, start the daemon and join the swarm again"
    )]
    Missing { path: PathBuf },
    #[error(
        "--null-runtime cannot be used with {path}, because its node {reason}; omit the flag, or use another --data-root"
    )]
    NullRuntime { path: PathBuf, reason: &'static str },
}

impl DirectoryError {
    /// Returns a function that wraps the error of `action` on `path`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub(super) fn unusable(flag: &'static str, path: &Path, reason: &'static str) -> Self {
        let path = path.to_owned();
        Self::Unusable { flag, path, reason }
    }
}
