//! The directories in which commits are checked out.
//!
//! The workspace of a large repository is kept for a while, so that its next commit downloads and
//! writes only the files that have changed.

use std::{
    fs, io,
    os::unix::fs::{PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use shoal_process::TOOL_USER;
use shoal_types::unattended::{CHECKOUT, GATE, SOCKET};
use tokio::time::{Instant, sleep};

use super::{
    Result, blocking,
    scratch::{Scratch, create_directory},
};

/// The deployment's root directory, and the parent of the repositories.
pub(super) const ROOT: &str = "root";
pub(super) const REPOSITORIES: &str = "git";

/// A smaller workspace is filled again in a few milliseconds.
const MIN_KEPT_BYTES: u64 = 4_000_000;
/// The limit of all kept workspaces. They also take at most a tenth of the free space.
const MAX_KEPT_BYTES: u64 = 1_000_000_000;
/// Each commit adds a pack to the repository.
const MAX_USES: u32 = 50;
const LIFETIME: Duration = Duration::from_hours(1);

/// What Git does not compare when it updates files: see [`Checkout::select`](super::Checkout::select).
pub(super) type Layout = Vec<String>;

#[derive(Debug)]
pub(super) struct Workspace {
    pub(super) directory: Scratch,
    /// The layout and size of the unpacked files, if there are any.
    pub(super) unpacked: Option<(Layout, u64)>,
    /// The stack, and its repository's URL.
    owner: (String, String),
    uses: u32,
}

#[derive(Debug)]
struct Kept {
    workspace: Workspace,
    bytes: u64,
    since: Instant,
}

#[derive(Debug)]
pub(super) struct Workspaces {
    parent: PathBuf,
    /// Oldest first.
    kept: Arc<Mutex<Vec<Kept>>>,
}

impl Workspaces {
    /// Removes the files that a killed daemon has left.
    pub(super) fn open(parent: PathBuf) -> Self {
        Scratch::remove_all(&parent);
        let kept = Arc::default();
        Self { parent, kept }
    }

    /// Creates a directory with an empty checkout, and room for its repository.
    pub(super) async fn create(&self) -> Result<Scratch> {
        let parent = self.parent.clone();
        blocking(move || {
            let work = Scratch::new(&parent)?;
            // Git must not be able to replace the root with a link.
            chown(&*work, Some(0), None)?;
            create_directory(&work.join(REPOSITORIES), TOOL_USER)?;
            create_root(&work)?;
            Ok(work)
        })
        .await
    }

    /// Returns the stack's last workspace for this repository, or a new one.
    pub(super) async fn take(&self, stack: &str, url: &str) -> Result<Workspace> {
        let is_own = |kept: &mut Kept| kept.workspace.owner.0 == stack;
        let last = self.kept.lock().extract_if(.., is_own).last();
        if let Some(last) = last.filter(|last| last.workspace.owner.1 == url) {
            return Ok(last.workspace);
        }
        Ok(Workspace {
            directory: self.create().await?,
            unpacked: None,
            owner: (stack.to_owned(), url.to_owned()),
            uses: 0,
        })
    }

    /// Keeps `workspace` if that is worth its space. The paths in `added` are not those of the
    /// commit, and may be secret, so they are removed first.
    pub(super) async fn keep(&self, mut workspace: Workspace, added: Vec<String>) {
        workspace.uses += 1;
        let directory = workspace.directory.to_path_buf();
        let Ok((repositories, free)) = blocking(move || tidy(&directory, &added)).await else {
            return;
        };
        let bytes = repositories + workspace.unpacked.as_ref().map_or(0, |own| own.1);
        let limit = MAX_KEPT_BYTES.min(free / 10);

        let mut kept = self.kept.lock();
        if workspace.uses < MAX_USES && (MIN_KEPT_BYTES..=limit).contains(&bytes) {
            let since = Instant::now();
            kept.push(Kept {
                workspace,
                bytes,
                since,
            });
            let all = Arc::clone(&self.kept);
            tokio::spawn(async move {
                sleep(LIFETIME).await;
                all.lock().retain(|kept| kept.since > since);
            });
        }
        while kept.iter().map(|kept| kept.bytes).sum::<u64>() > limit {
            kept.remove(0);
        }
    }

    pub(super) fn remove_all(&self) {
        self.kept.lock().clear();
    }
}

/// Returns the directory with the commit's files.
pub(super) fn files(work: &Path) -> PathBuf {
    work.join(format!("{ROOT}{CHECKOUT}"))
}

/// Empties the deployment's root. The downloads stay.
pub(super) fn clear(work: &Path) -> io::Result<()> {
    shoal_fs::remove_tree(&work.join(ROOT))?;
    create_root(work)
}

fn create_root(work: &Path) -> io::Result<()> {
    create_directory(&work.join(ROOT), 0)?;
    create_directory(&files(work), TOOL_USER)?;

    // Projects name this device where they need an empty file.
    create_directory(&work.join(ROOT).join("dev"), 0)?;
    let empty = fs::File::create(work.join(ROOT).join("dev/null"))?;
    empty.set_permissions(fs::Permissions::from_mode(0o444))
}

/// Removes what a deployment has added. Returns the size of the repositories, and the free space.
fn tidy(work: &Path, added: &[String]) -> io::Result<(u64, u64)> {
    for socket in [SOCKET, GATE] {
        shoal_fs::remove_tree(&work.join(format!("{ROOT}{socket}")))?;
    }

    let top = files(work);
    for path in added.iter().map(|name| top.join(name)) {
        // This process is root, so it must not follow a link from the repository.
        let mut parts = path.ancestors().take_while(|part| *part != top);
        if !parts.any(Path::is_symlink) && path.exists() {
            shoal_fs::remove_tree(&path)?;
        }
    }
    // A stored path may be the whole checkout.
    top.symlink_metadata()?;

    let disk = nix::sys::statvfs::statvfs(work)?;
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    Ok((shoal_fs::tree_usage(&work.join(REPOSITORIES))?.0, free))
}
