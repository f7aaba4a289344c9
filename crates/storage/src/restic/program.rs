//! Finds the node's restic, and its release.

use std::{
    env,
    path::PathBuf,
    process::Command,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread,
    time::SystemTime,
};

use shoal_types::wire::backup::{Failure, FailureKind};

use super::sandbox;

/// The major and minor version.
pub(super) type Release = (u32, u32);

pub(super) const OLDEST_RELEASE: Release = (0, 14);
pub(super) const HOW_TO_UPGRADE: &str = "run Shoal's installer or \"shoal node add\" again";

/// Returns the copy that was installed with Shoal, or else the system's.
pub(super) fn find() -> Result<PathBuf, Failure> {
    bundled()
        .or_else(|| sandbox::find("restic", "restic").ok())
        .ok_or_else(|| {
            let message = format!("restic is not installed on the node; {HOW_TO_UPGRADE}");
            Failure::new(FailureKind::Program, message)
        })
}

fn bundled() -> Option<PathBuf> {
    let path = env::current_exe().ok()?.with_file_name("shoal-restic");
    path.is_file().then_some(path)
}

/// Returns whether the node has a restic that is not known to be too old. It does not block: each
/// new file is asked for its release once, in the background.
pub fn is_available() -> bool {
    struct Asked {
        file: (PathBuf, Option<SystemTime>),
        release: Arc<OnceLock<Release>>,
    }
    static LAST: Mutex<Option<Asked>> = Mutex::new(None);

    if bundled().is_some() {
        return true;
    }
    let Ok(path) = find() else { return false };
    let file = (
        path.clone(),
        path.metadata().and_then(|found| found.modified()).ok(),
    );

    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(asked) = last.as_ref().filter(|asked| asked.file == file) {
        return asked.release.get().is_none_or(|own| *own >= OLDEST_RELEASE);
    }

    let answer = Arc::new(OnceLock::new());
    *last = Some(Asked {
        file,
        release: Arc::clone(&answer),
    });
    // Without an answer, the first backup reports the problem.
    drop(thread::Builder::new().spawn(move || {
        let output = Command::new(path).arg("version").output().ok()?;
        answer
            .set(release(str::from_utf8(&output.stdout).ok()?)?)
            .ok()
    }));
    true
}

/// Parses `restic 0.14.0 compiled with ...`.
pub(super) fn release(version: &str) -> Option<Release> {
    let mut numbers = version.strip_prefix("restic ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
