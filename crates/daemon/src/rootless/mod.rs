//! Moves the daemon of an ordinary user into namespaces in which it is root
//! (docs/decisions/0105-rootless.md).
//!
//! The namespaces exist as long as one of the daemon's helpers runs. The next daemon finds them
//! through a [`Record`], and joins them, so containers survive a restart.

mod cgroups;
mod namespaces;

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use shoal_engine::{datapath::rootless as network, runtime::IdMap};

use self::{cgroups::Cgroups, namespaces::Namespaces};
use crate::directories::{
    Directories,
    layout::{ROOTLESS, is_same},
    lock, write_atomically,
};

/// The name of the record, in the directory [`ROOTLESS`] of both roots. Either root may be deleted.
const RECORD: &str = "namespaces.json";

/// The record of this process, which is saved once the roots are locked.
static CURRENT: OnceLock<Record> = OnceLock::new();

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    data_root: PathBuf,
    cgroups: Cgroups,
    namespaces: namespaces::Identity,
}

impl Record {
    fn read(data: &Path, exec: &Path) -> Option<Self> {
        let read = |root: &Path| -> Option<Self> {
            serde_json::from_slice(&fs::read(root.join(ROOTLESS).join(RECORD)).ok()?).ok()
        };
        // A copy of a data root must not take over the namespaces of the original.
        let own = read(data).filter(|record| is_same(&record.data_root, data));
        own.or_else(|| read(exec))
    }

    /// Returns whether the namespaces belong to `data`, and no daemon or container uses them.
    fn is_idle(&self, data: &Path) -> bool {
        is_same(&self.data_root, data)
            && lock(&data.join("lock")).is_ok()
            && !self.cgroups.has_containers()
    }
}

/// Returns the programs and devices that rootless mode needs and the host lacks, each with its fix.
pub fn missing_requirements() -> Vec<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut missing = Vec::new();
    for (program, package) in [("newuidmap", "uidmap"), ("pasta", "passt")] {
        if !env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
            missing.push(format!(
                "{program} is missing: install the package {package}"
            ));
        }
    }

    if let Err(error) = File::options().read(true).write(true).open("/dev/net/tun") {
        missing.push(format!(
            "failed to open /dev/net/tun: {error}: run \"sudo modprobe tun\" and \"sudo chmod 666 /dev/net/tun\""
        ));
    }
    missing
}

/// Joins the namespaces of the daemon with these roots, or creates them with the subordinate `ids`.
/// `runtime` is the user's runtime directory.
///
/// The process must have one thread. It may be executed again, with the same arguments and PID.
pub fn enter(data: &Path, exec: &Path, runtime: &Path, ids: &IdMap) -> Result<()> {
    let program =
        crate::host_config::own_program().context("failed to find the daemon's executable")?;
    cgroups::enter_systemd_scope(&program, runtime)?;

    let earlier = Record::read(data, exec);
    let running = earlier.as_ref().and_then(|record| {
        let mut processes = record.cgroups.processes().into_iter();
        let (pid, found) =
            processes.find_map(|pid| Some((pid, Namespaces::open(pid, record.namespaces)?)))?;
        // The IDs of a namespace cannot change, so a larger range needs a new one.
        let is_replaced = namespaces::lacks_ids(pid, ids) && record.is_idle(data);
        (!is_replaced).then(|| (record.cgroups.clone(), found))
    });

    let cgroups = if let Some((cgroups, namespaces)) = running {
        cgroups.join()?;
        namespaces.join()?;
        cgroups
    } else {
        // New namespaces cannot adopt the containers that remain, which would then run twice.
        if let Some(record) = earlier {
            record.cgroups.destroy()?;
        }
        let cgroups = Cgroups::create()?;
        namespaces::create(ids, &cgroups)?;
        cgroups
    };

    let record = Record {
        data_root: std::path::absolute(data)?,
        cgroups,
        namespaces: namespaces::own_identity()?,
    };
    CURRENT.get_or_init(|| record);
    Ok(())
}

/// Fails if a daemon outside of rootless mode is given a rootless data root, whose files have
/// subordinate owners.
pub(crate) fn check_data_root(data: &Path) -> Result<()> {
    ensure!(
        network::is_active() || !data.join(ROOTLESS).join(RECORD).exists(),
        "{} belongs to a rootless daemon: run this command as its owner, with --rootless",
        data.display()
    );
    Ok(())
}

/// Saves the record for the next daemon. Call this before starting any other process.
pub(crate) fn save(dirs: &Directories) -> Result<()> {
    let Some(record) = CURRENT.get() else {
        return Ok(());
    };

    for directory in [&dirs.data, &dirs.exec].map(|root| root.join(ROOTLESS)) {
        fs::create_dir_all(&directory)
            .with_context(|| format!("failed to create {}", directory.display()))?;
        write_atomically(&directory.join(RECORD), record)?;
    }
    Ok(())
}
