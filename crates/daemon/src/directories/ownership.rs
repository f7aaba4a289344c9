//! Whose the two directories of a daemon are. This is asked before anything is made or removed: a mistyped directory may
//! be another daemon's, and its containers would end.
//!
//! What claims a directory is the mark in an exec root, and every supervisor that lives, since its exec root may have been
//! emptied under it.

mod access;
mod places;
mod removal;

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::{
        ffi::OsStringExt,
        fs::{FileExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use shoal_engine::runtime::{LivingSupervisor, living_supervisors};

use self::places::{
    absolute, check_apart, check_new_data_root, check_new_exec_root, check_outside, is_exec_root,
    is_same,
};
pub(crate) use self::{
    access::restrict,
    removal::{mounts_in_the_way, remove},
};
use super::home::{HomeError, INSTANCE_PREFIX};

/// What a daemon makes directly below its data root, and purging removes. Everything else there is the user's.
pub(crate) const IN_DATA_ROOT: [&str; 10] = [
    "lock",
    "instance",
    LAST_EXEC_ROOT,
    "agent",
    "joining.json",
    "containers",
    "engine",
    "image",
    "volumes",
    "swarm",
];

/// The same for its exec root. Sockets that nobody listens on go as well.
const IN_EXEC_ROOT: [&str; 12] = [
    MARK,
    "agent-boot",
    "containers",
    "dropped",
    "engine",
    "journal",
    "netns",
    "netns.forwarding",
    "spool",
    "supervisor.lock",
    "supervisor.sock",
    "warm",
];

/// The file in an exec root that says whose it is.
const MARK: &str = "owner";

/// The longest path of an exec root: a socket below it has 16 bytes more, and 107 in all (unix(7)).
const LONGEST_EXEC_ROOT: usize = 91;

/// The file in a data root with the path of the exec root that the daemon had last.
const LAST_EXEC_ROOT: &str = "exec-root";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RootError {
    #[error("{flag} {path:?}: {reason}")]
    Unusable {
        flag: &'static str,
        path: PathBuf,
        reason: &'static str,
    },
    #[error(
        "--exec-root {exec} belongs to the daemon with --data-root {data}, whose containers would end: nothing was \
         changed. Name another directory; or, if that daemon is no longer needed, stop it and run \
         shoal purge --data-root {data} --exec-root {exec}"
    )]
    Taken { exec: PathBuf, data: PathBuf },
    #[error(
        "{flag} {path} lies in {root}, which belongs to another daemon: nothing was changed. Name another directory"
    )]
    Inside {
        flag: &'static str,
        path: PathBuf,
        root: PathBuf,
    },
    #[error(
        "the containers of --data-root {data} were started with --exec-root {exec}: nothing was changed. Name that \
         directory; another one can be chosen after the machine was restarted"
    )]
    Elsewhere { data: PathBuf, exec: PathBuf },
    #[error(
        "the data directory {path} is a copy of one that another daemon on this machine uses (both are instance \
         {instance}), whose containers and networks this one would take for its own: nothing was changed. Without the \
         file {path}/instance the copy gets a name of its own; nothing outside of {path} belongs to it"
    )]
    Copy { path: PathBuf, instance: String },
}

/// The two directories of a daemon, looked at and not touched.
#[derive(Debug)]
pub(crate) struct Roots {
    pub(crate) data: PathBuf,
    pub(crate) exec: PathBuf,
    /// The name under which the daemon's containers and networks are known; `None` when it never had one.
    pub(crate) instance: Option<String>,
}

/// Why the directories are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Start,
    Purge,
}

/// The mark in an exec root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    instance: String,
    data_root: PathBuf,
    /// The boot id (random(4)) of the machine when the daemon was started: what ran in another boot has ended.
    boot: String,
}

/// Something that says to which daemon an exec root belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Claim {
    instance: String,
    data: PathBuf,
    exec: PathBuf,
    /// Its data root is the one asked about.
    same_data: bool,
    /// Its exec root is the one asked about.
    same_exec: bool,
    /// Its data root is there and has this name.
    is_there: bool,
}

impl Roots {
    /// Looks at the directories, and refuses those that are not for this daemon.
    pub(crate) fn look(data: &Path, exec: &Path, purpose: Purpose) -> Result<Self, HomeError> {
        let data = absolute("--data-root", data)?;
        let exec = absolute("--exec-root", exec)?;
        if exec.as_os_str().len() > LONGEST_EXEC_ROOT {
            return Err(RootError::Unusable {
                flag: "--exec-root",
                path: exec,
                reason: "it has more than 91 bytes, and a socket below it could not be used: name a shorter one",
            }
            .into());
        }
        let own = read_instance(&data)?;
        check_apart(&data, &exec)?;
        if own.is_none() {
            check_new_data_root(&data)?;
        }
        let is_marked = is_exec_root(&exec);
        // It may have been emptied.
        let was_own = last_exec_root(&data).is_some_and(|last| is_same(&last, &exec));
        if !is_marked && !was_own {
            check_new_exec_root(&exec)?;
        }
        // A directory in which there is nothing of a daemon yet was hardly meant to be purged.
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

/// Decides under which name a daemon goes on, or why it cannot have these directories.
fn decide(
    data: &Path,
    exec: &Path,
    own: Option<String>,
    claims: &[Claim],
    purpose: Purpose,
) -> Result<Option<String>, RootError> {
    let mut resumed = None;
    for claim in claims {
        let is_ours = claim.same_data || own.as_ref() == Some(&claim.instance);
        match (is_ours, claim.same_exec) {
            (false, false) => {}
            (false, true) => {
                return Err(RootError::Taken {
                    exec: exec.to_owned(),
                    data: claim.data.clone(),
                });
            }
            // Who starts a copy in the place of the original has moved the data. Who purges one may not mean the containers.
            (true, same_exec)
                if !claim.same_data
                    && claim.is_there
                    && (!same_exec || purpose == Purpose::Purge) =>
            {
                return Err(RootError::Copy {
                    path: data.to_owned(),
                    instance: claim.instance.clone(),
                });
            }
            (true, false) => {
                return Err(RootError::Elsewhere {
                    data: data.to_owned(),
                    exec: claim.exec.clone(),
                });
            }
            // Also when the data root was emptied: what still runs is found by the old name alone.
            (true, true) => resumed = resumed.or_else(|| Some(claim.instance.clone())),
        }
    }
    Ok(own.or(resumed))
}

/// Everything that says something about either directory.
fn claims(data: &Path, exec: &Path) -> Result<Vec<Claim>, HomeError> {
    let boot = boot();
    let of_mark = |mark: Mark, exec_root: &Path| Claim {
        same_data: is_same(&mark.data_root, data),
        same_exec: is_same(exec_root, exec),
        is_there: has_instance(&mark.data_root, &mark.instance),
        instance: mark.instance,
        data: mark.data_root,
        exec: exec_root.to_owned(),
    };
    let living = living_supervisors().map_err(|source| HomeError::Io {
        action: "look for supervisors in",
        path: "/proc".into(),
        source,
    })?;
    let mut claims: Vec<Claim> = living
        .iter()
        .filter_map(|supervisor| of_supervisor(supervisor, data, exec))
        .collect();
    claims.extend(read_mark(exec).map(|mark| of_mark(mark, exec)));
    // Where this daemon was last: its containers may be there, without any supervisor.
    if let Some(last) = last_exec_root(data)
        && let Some(mark) = read_mark(&last).filter(|mark| mark.boot == boot)
    {
        let claim = of_mark(mark, &last);
        claims.extend(Some(claim).filter(|claim| claim.same_data && !claim.same_exec));
    }
    Ok(claims)
}

fn of_supervisor(supervisor: &LivingSupervisor, data: &Path, exec: &Path) -> Option<Claim> {
    let instance = supervisor.cgroup_parent.strip_prefix(INSTANCE_PREFIX)?;
    let of_data = supervisor.state_root.parent()?;
    let same_exec = supervisor.has_exec_root(exec);
    // One that lost its exec root keeps nobody from another; it is ended when its daemon comes back.
    (same_exec || supervisor.is_reachable()).then(|| Claim {
        instance: instance.to_owned(),
        data: of_data.to_owned(),
        exec: supervisor.exec_root.clone(),
        same_data: supervisor.has_state_root(&data.join("containers")),
        same_exec,
        is_there: has_instance(&supervisor.from_here(of_data), instance),
    })
}

/// Marks an exec root as this daemon's, for as long as the file is open and after it.
pub(crate) fn mark(exec: &Path, data: &Path, instance: &str) -> Result<Flock<File>, HomeError> {
    let path = exec.join(MARK);
    let io = |action| {
        let path = path.clone();
        move |source| HomeError::Io {
            action,
            path,
            source,
        }
    };
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io("open"))?;
    let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(file) => file,
        // Another daemon was started with this directory at the same moment.
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => {
            let other = read_mark(exec).map(|mark| mark.data_root);
            return Err(RootError::Taken {
                exec: exec.to_owned(),
                data: other.unwrap_or_default(),
            }
            .into());
        }
        Err((_, errno)) => return Err(io("lock")(errno.into())),
    };
    let mark = Mark {
        instance: instance.to_owned(),
        // JSON has no other text. Its only use is to be compared and shown.
        data_root: data.to_string_lossy().into_owned().into(),
        boot: boot(),
    };
    let text = serde_json::to_vec(&mark).map_err(|source| HomeError::Damaged {
        path: path.clone(),
        source,
    })?;
    file.write_all_at(&text, 0).map_err(io("write"))?;
    file.set_len(text.len() as u64).map_err(io("write"))?;
    let path = data.join(LAST_EXEC_ROOT);
    match fs::write(&path, exec.as_os_str().as_encoded_bytes()) {
        Ok(()) => Ok(file),
        Err(source) => Err(HomeError::Io {
            action: "write",
            path,
            source,
        }),
    }
}

fn last_exec_root(data: &Path) -> Option<PathBuf> {
    let path = fs::read(data.join(LAST_EXEC_ROOT)).ok()?;
    Some(OsString::from_vec(path).into())
}

fn read_mark(exec: &Path) -> Option<Mark> {
    let text = fs::read(exec.join(MARK)).ok()?;
    serde_json::from_slice(&text).ok()
}

fn boot() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

/// The name in a data root.
pub(crate) fn read_instance(data: &Path) -> Result<Option<String>, HomeError> {
    let path = data.join("instance");
    match fs::read_to_string(&path) {
        Ok(name) => {
            let name = name.trim();
            let is_whole = name.len() == super::home::INSTANCE_LEN;
            Ok(is_whole.then(|| name.to_owned()))
        }
        Err(error) if is_absent(&error) => Ok(None),
        Err(source) => Err(HomeError::Io {
            action: "read",
            path,
            source,
        }),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

fn has_instance(data: &Path, instance: &str) -> bool {
    read_instance(data).is_ok_and(|name| name.as_deref() == Some(instance))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "aaaaaa";

    fn claim(instance: &str, same_data: bool, same_exec: bool) -> Claim {
        Claim {
            instance: instance.to_owned(),
            data: "/other".into(),
            exec: "/run/other".into(),
            same_data,
            same_exec,
            is_there: true,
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
            let looked = Roots::look(data, exec, purpose);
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
