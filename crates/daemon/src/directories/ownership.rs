//! Checks that the data root and the exec root do not belong to another daemon, before anything in them is created or removed.
//!
//! A mistyped path could otherwise kill another daemon's containers. The owner is identified by the mark file in an exec root.
//! Running supervisors are checked too, because the exec root may have been emptied.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use nix::fcntl::{Flock, FlockArg};
use shoal_engine::{
    boot_id,
    runtime::{RunningSupervisor, running_supervisors},
};

use super::{
    error::DirectoryError,
    files::open_private,
    layout::{
        INSTANCE_PREFIX, LAST_EXEC_ROOT, MARK, Mark, is_same, last_exec_root, read_instance,
        read_mark,
    },
    validate::{
        absolute, check_apart, check_new_data_root, check_new_exec_root, check_outside,
        is_exec_root,
    },
};

/// The maximum length of the exec root's path. A socket path is limited to 107 bytes (unix(7)), and the sockets in an exec root
/// need 16 of them.
const LONGEST_EXEC_ROOT: usize = 91;

/// A daemon's two roots, checked but not yet created or locked.
#[derive(Debug)]
pub(super) struct Roots {
    pub(super) data: PathBuf,
    pub(super) exec: PathBuf,
    /// The instance name of the daemon's containers and networks. `None` for a new daemon.
    pub(super) instance: Option<String>,
}

/// Why the roots are opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Start,
    Purge,
}

/// Evidence that an exec root belongs to a daemon: a mark file or a running supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Claim {
    instance: String,
    data: PathBuf,
    exec: PathBuf,
    /// Whether this claim's `data` is the data root being checked.
    same_data: bool,
    /// Whether this claim's `exec` is the exec root being checked.
    same_exec: bool,
    /// Whether this claim's `data` still exists and has the claim's instance name.
    data_exists: bool,
}

impl Roots {
    /// Fails if the roots are unsuitable or belong to another daemon.
    pub(super) fn check(
        data: &Path,
        exec: &Path,
        purpose: Purpose,
    ) -> Result<Self, DirectoryError> {
        let data = absolute("--data-root", data)?;
        let exec = absolute("--exec-root", exec)?;
        if exec.as_os_str().len() > LONGEST_EXEC_ROOT {
            let reason = "the path is longer than 91 bytes, which is too long for the sockets in it: use a shorter one";
            return Err(DirectoryError::unusable("--exec-root", &exec, reason));
        }
        let own = read_instance(&data)?;
        check_apart(&data, &exec)?;
        if own.is_none() {
            check_new_data_root(&data)?;
        }
        let is_marked = is_exec_root(&exec);
        // The daemon's own exec root has no mark file if it was emptied, so also check the path saved in the data root.
        let was_own = last_exec_root(&data).is_some_and(|last| is_same(&last, &exec));
        if !is_marked && !was_own {
            check_new_exec_root(&exec)?;
        }
        // An unmarked exec root inside another daemon's root is probably a typo, so `purge` refuses it.
        let anywhere = purpose == Purpose::Purge && !is_marked;
        check_outside("--data-root", &data, &data, false)?;
        check_outside("--exec-root", &exec, &data, anywhere)?;
        let claims = claims(&data, &exec)?;
        let instance = decide(&data, &exec, own, &claims, purpose)?;
        Ok(Self {
            data,
            exec,
            instance,
        })
    }
}

/// Returns the instance name to use, or the conflict with another daemon.
fn decide(
    data: &Path,
    exec: &Path,
    own: Option<String>,
    claims: &[Claim],
    purpose: Purpose,
) -> Result<Option<String>, DirectoryError> {
    let mut resumed = None;
    for claim in claims {
        let is_ours = claim.same_data || own.as_ref() == Some(&claim.instance);
        match (is_ours, claim.same_exec) {
            (false, false) => {}
            (false, true) => {
                return Err(DirectoryError::Taken {
                    exec: exec.to_owned(),
                    data: claim.data.clone(),
                });
            }
            // Starting a daemon on a copy of a data root, with the original exec root, is treated as moving the data root.
            // Purging a copy is refused, because it would remove the original's containers.
            (true, same_exec)
                if !claim.same_data
                    && claim.data_exists
                    && (!same_exec || purpose == Purpose::Purge) =>
            {
                return Err(DirectoryError::Copy {
                    path: data.to_owned(),
                    instance: claim.instance.clone(),
                });
            }
            (true, false) => {
                return Err(DirectoryError::OtherExecRoot {
                    data: data.to_owned(),
                    exec: claim.exec.clone(),
                });
            }
            // Reuse the old instance name even if the data root was emptied, because that name is needed to find the running
            // containers.
            (true, true) => resumed = resumed.or_else(|| Some(claim.instance.clone())),
        }
    }
    Ok(own.or(resumed))
}

/// Collects all claims that may concern either root.
fn claims(data: &Path, exec: &Path) -> Result<Vec<Claim>, DirectoryError> {
    let boot = boot_id();
    let of_mark = |mark: Mark, exec_root: &Path| Claim {
        same_data: is_same(&mark.data_root, data),
        same_exec: is_same(exec_root, exec),
        data_exists: has_instance(&mark.data_root, &mark.instance),
        instance: mark.instance,
        data: mark.data_root,
        exec: exec_root.to_owned(),
    };
    let living = running_supervisors().map_err(DirectoryError::io(
        "find supervisors in",
        Path::new("/proc"),
    ))?;
    let mut claims: Vec<Claim> = living
        .iter()
        .filter_map(|supervisor| of_supervisor(supervisor, data, exec))
        .collect();
    claims.extend(read_mark(exec).map(|mark| of_mark(mark, exec)));
    // The previous exec root may still hold containers, even without a supervisor.
    if let Some(last) = last_exec_root(data)
        && let Some(mark) = read_mark(&last).filter(|mark| mark.boot == boot)
    {
        let claim = of_mark(mark, &last);
        claims.extend(Some(claim).filter(|claim| claim.same_data && !claim.same_exec));
    }
    Ok(claims)
}

fn of_supervisor(supervisor: &RunningSupervisor, data: &Path, exec: &Path) -> Option<Claim> {
    let instance = supervisor.cgroup_parent.strip_prefix(INSTANCE_PREFIX)?;
    let of_data = supervisor.state_root.parent()?;
    let same_exec = supervisor.has_exec_root(exec);
    // Ignore a supervisor whose exec root is gone. The next daemon stops it.
    (same_exec || supervisor.is_reachable()).then(|| Claim {
        instance: instance.to_owned(),
        data: of_data.to_owned(),
        exec: supervisor.exec_root.clone(),
        same_data: supervisor.has_state_root(&data.join("containers")),
        same_exec,
        data_exists: has_instance(&supervisor.from_here(of_data), instance),
    })
}

/// Writes the mark file that names the exec root's owner, and locks it until the returned file is dropped.
pub(super) fn mark(
    exec: &Path,
    data: &Path,
    instance: &str,
) -> Result<Flock<File>, DirectoryError> {
    let path = exec.join(MARK);
    let io = |action| DirectoryError::io(action, &path);
    let file = open_private(&path).map_err(io("open"))?;
    let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(file) => file,
        // Another daemon was started with this directory at the same moment.
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => {
            let other = read_mark(exec).map(|mark| mark.data_root);
            return Err(DirectoryError::Taken {
                exec: exec.to_owned(),
                data: other.unwrap_or_default(),
            });
        }
        Err((_, errno)) => return Err(io("lock")(errno.into())),
    };
    let mark = Mark {
        instance: instance.to_owned(),
        // A lossy conversion is fine here. JSON requires UTF-8, and the path is only compared and displayed.
        data_root: data.to_string_lossy().into_owned().into(),
        boot: boot_id(),
    };
    let text = serde_json::to_vec(&mark).map_err(|error| io("write")(error.into()))?;
    file.write_all_at(&text, 0).map_err(io("write"))?;
    file.set_len(text.len() as u64).map_err(io("write"))?;
    let path = data.join(LAST_EXEC_ROOT);
    let written = fs::write(&path, exec.as_os_str().as_encoded_bytes());
    written.map_err(DirectoryError::io("write", &path))?;
    Ok(file)
}

fn has_instance(data: &Path, instance: &str) -> bool {
    read_instance(data).is_ok_and(|name| name.as_deref() == Some(instance))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directories::remove;

    const OWN: &str = "aaaaaa";

    fn claim(instance: &str, same_data: bool, same_exec: bool) -> Claim {
        Claim {
            instance: instance.to_owned(),
            data: "/other".into(),
            exec: "/run/other".into(),
            same_data,
            same_exec,
            data_exists: true,
        }
    }

    fn decided(own: Option<&str>, claims: &[Claim]) -> Result<Option<String>, String> {
        decided_for(Purpose::Start, own, claims)
    }

    fn decided_for(
        purpose: Purpose,
        own: Option<&str>,
        claims: &[Claim],
    ) -> Result<Option<String>, String> {
        let own = own.map(str::to_owned);
        let (data, exec) = (Path::new("/data"), Path::new("/run/own"));
        decide(data, exec, own, claims, purpose).map_err(|error| error.to_string())
    }

    #[test]
    fn a_daemon_gets_no_directory_where_the_containers_of_another_are() {
        let other = claim("bbbbbb", false, true);
        for own in [None, Some(OWN)] {
            let said = decided(own, std::slice::from_ref(&other)).unwrap_err();
            assert!(
                said.contains("shoal purge --data-root /other --exec-root /run/own"),
                "{said}"
            );
        }
        let elsewhere = claim("bbbbbb", false, false);
        assert_eq!(decided(Some(OWN), &[elsewhere]), Ok(Some(OWN.to_owned())));
    }

    #[test]
    fn a_daemon_finds_its_containers_again_or_is_told_where_they_are() {
        let same = |claims: &[Claim]| decided(Some(OWN), claims);
        assert_eq!(same(&[claim(OWN, true, true)]), Ok(Some(OWN.to_owned())));
        let said = same(&[claim(OWN, true, false)]).unwrap_err();
        assert!(said.contains("--exec-root /run/other"), "{said}");

        // The data root was emptied.
        assert_eq!(
            decided(None, &[claim(OWN, true, true)]),
            Ok(Some(OWN.to_owned()))
        );
        assert_eq!(decided(None, &[]), Ok(None));

        // It was copied to another disk, and the daemon with it. A copy that is purged is not the daemon.
        let moved = claim(OWN, false, true);
        assert_eq!(same(std::slice::from_ref(&moved)), Ok(Some(OWN.to_owned())));
        let said = decided_for(Purpose::Purge, Some(OWN), &[moved]).unwrap_err();
        assert!(said.contains("is a copy"), "{said}");
        let said = same(&[claim(OWN, false, false)]).unwrap_err();
        assert!(said.contains("is a copy"), "{said}");
    }

    #[test]
    fn directories_that_cannot_be_a_daemons_are_refused_by_flag() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("docker/overlay2")).unwrap();
        fs::create_dir_all(at("other/volumes")).unwrap();
        fs::create_dir_all(at("home/containers/mine")).unwrap();
        fs::create_dir_all(at("home/spool")).unwrap();
        fs::create_dir_all(at("run/netns/cni-1")).unwrap();
        fs::write(at("other/instance"), "bbbbbb").unwrap();
        fs::write(at("other/lock"), "1").unwrap();
        fs::write(at("file"), "").unwrap();
        std::os::unix::fs::symlink(at("other"), at("link")).unwrap();
        let refusal = |data: &Path, exec: &Path, purpose| {
            let looked = Roots::check(data, exec, purpose);
            looked
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        for (data, exec, flag) in [
            (PathBuf::from("/"), at("e"), "--data-root"),
            (at("d"), "/".into(), "--exec-root"),
            (at("d"), "/tmp/..".into(), "--exec-root"),
            (PathBuf::new(), at("e"), "--data-root"),
            (at("file"), at("e"), "--data-root"),
            (at("file/below"), at("e"), "--data-root"),
            (at("docker"), at("e"), "--data-root"),
            (at("home"), at("e"), "--data-root"),
            (at("d"), at("home"), "--exec-root"),
            (at("d"), at("other"), "--exec-root"),
            (at("d"), at("run"), "--exec-root"),
            (at("d"), at(&"e".repeat(90)), "91 bytes"),
            (at("d"), at("d/"), "--exec-root"),
            (at("d"), at("d/containers"), "--exec-root"),
            (at("e/netns/d"), at("e"), "--exec-root"),
            (at("other/volumes/d"), at("e"), "--data-root"),
            (at("d"), at("link/volumes"), "--exec-root"),
        ] {
            let said = refusal(&data, &exec, Purpose::Start);
            assert!(said.contains(flag), "{data:?} {exec:?}: {said:?}");
        }
        // Beside the things of another daemon there is room, but hardly what somebody wants to purge.
        assert_eq!(refusal(&at("d"), &at("other/e"), Purpose::Start), "");
        assert!(refusal(&at("d"), &at("other/e"), Purpose::Purge).contains("--exec-root"));
        assert_eq!(refusal(&at("d"), &at("d/run"), Purpose::Start), "");
        assert!(!at("d").exists() && !at("e").exists(), "nothing was made");
    }

    #[test]
    fn removal_leaves_what_others_put_into_the_directories() {
        let dir = tempfile::tempdir().unwrap();
        let (data, exec) = (dir.path().join("d"), dir.path().join("d/run"));
        fs::create_dir_all(data.join("containers/x")).unwrap();
        fs::create_dir_all(exec.join("warm")).unwrap();
        drop(std::os::unix::net::UnixListener::bind(exec.join("api.sock")).unwrap());
        fs::write(data.join("notes"), "").unwrap();
        assert_eq!(
            remove(&data, &exec).unwrap(),
            [(data.clone(), vec!["notes".to_owned()])]
        );
        assert!(!exec.exists() && !data.join("containers").exists());
        fs::remove_file(data.join("notes")).unwrap();
        assert_eq!(remove(&data, &exec).unwrap(), []);
        assert!(!data.exists());
    }
}
