//! `--rootless`: the user's default paths, and the checks before the daemon enters its namespaces.

use std::{
    env,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use anyhow::{Context, Result, ensure};

use super::remap;

/// The IDs of `nobody` and of the daemon's helpers are just below this number.
const MIN_SUBORDINATE_IDS: u32 = 65_536;

/// Cached, because the process is root by the time that it reloads its settings.
static EXEC_ROOT: LazyLock<Option<PathBuf>> = LazyLock::new(shoal_commands::rootless_exec_root);

pub(super) fn exec_root() -> Result<&'static Path> {
    EXEC_ROOT
        .as_deref()
        .context("--rootless is for ordinary users: omit it, or run this command without sudo")
}

pub(super) fn data_root() -> Result<PathBuf> {
    let directory = user_directory("XDG_DATA_HOME", ".local/share");
    directory.context("this user has no home directory: set --data-root")
}

pub(super) fn config_file() -> Option<PathBuf> {
    Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("daemon.json"))
}

fn user_directory(variable: &str, in_home: &str) -> Option<PathBuf> {
    let set = env::var_os(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    Some(
        set.or_else(|| Some(env::home_dir()?.join(in_home)))?
            .join("shoal"),
    )
}

/// Enters the namespaces of the daemon with these roots. The error lists everything that the host
/// lacks, including the requirements that the caller has found `missing`.
pub(super) fn enter(data: &Path, exec: &Path, mut missing: Vec<String>) -> Result<()> {
    let runtime = exec_root()?
        .parent()
        .context("the runtime directory has no path")?;
    if exec.starts_with(runtime) && !runtime.is_dir() {
        missing.push(format!(
            "the runtime directory {} does not exist: log in over SSH or on a console, or set XDG_RUNTIME_DIR",
            runtime.display()
        ));
    }

    let ids = remap::of_user(rustix::process::geteuid().as_raw(), MIN_SUBORDINATE_IDS);
    missing.extend(ids.as_ref().err().map(|error| format!("{error:#}")));
    ensure!(
        missing.is_empty(),
        "this host is not ready for rootless mode:\n  {}",
        missing.join("\n  ")
    );

    shoal_daemon::rootless::enter(data, exec, runtime, &ids?)
}
