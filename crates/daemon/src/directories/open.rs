//! The directories of one daemon, who holds them, and what is remembered in them.

mod lock;

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{
        linux::net::SocketAddrExt,
        unix::{
            fs::{DirBuilderExt, FileExt, OpenOptionsExt},
            net::{SocketAddr as UnixAddr, UnixDatagram},
        },
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nix::fcntl::{Flock, FlockArg};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use shoal_manager::KeyError;
use shoal_transport::identity::CredentialsError;
use shoal_types::{NodeId, RaftId, object::UnlockKey, wire::ManagerPeer};

use super::{
    address::{self, AddressError, CLUSTER_PORT},
    place,
    roots::{self, Purpose, RootError, Roots},
};

/// Letters of an instance's name. Six of 36 make two daemons on one host differ, and leave room in
/// the 15 bytes of an interface's name.
pub(crate) const INSTANCE_LEN: usize = 6;

/// Before the instance's name in the name of the cgroup above its containers'.
pub(crate) const INSTANCE_PREFIX: &str = "shoal-";

const RAFT_KEY: &str = "raft.key";

/// What a lock file says, after the pid, of a daemon that was told to stop.
const ENDING: &str = " is stopping";
/// How long the next one waits for it.
const ENDING_PATIENCE: Duration = Duration::from_secs(20);
const ENDING_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum HomeError {
    #[error("{action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "the data directory {path} is in use by the daemon with pid {pid}: stop that one first (kill {pid}), \
         or name another --data-root and --exec-root"
    )]
    InUse { path: PathBuf, pid: String },
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("the key of the swarm's state in {path} cannot be used")]
    Key {
        path: PathBuf,
        #[source]
        source: KeyError,
    },
    #[error("the node's certificate in {path} cannot be used")]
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
        "{path} belongs to a node that {what}, which --null-runtime is not for; start it without, or on another --data-root"
    )]
    NoLoadGenerator { path: PathBuf, what: &'static str },
}

/// The directories of a daemon, held until it is dropped.
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) data: PathBuf,
    pub(crate) exec: PathBuf,
    /// Names this daemon's objects in the kernel, and stays for the life of the data directory.
    pub(crate) instance: String,
    /// What the manager's keys on the disk are under; `None`: they are not locked.
    unlock_key: RwLock<Option<UnlockKey>>,
    lock: Flock<File>,
    _mark: Flock<File>,
    _claim: UnixDatagram,
}

/// Which swarm the node belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Membership {
    pub(crate) node: NodeId,
    /// Its manager half, when it has one.
    pub(crate) raft: Option<u64>,
    /// Where the cluster port listens when the node is a manager; `None` in local mode.
    #[serde(default)]
    pub(crate) listen: Option<SocketAddr>,
    /// Address or interface that others are told; empty: chosen from the routes.
    #[serde(default)]
    pub(crate) advertise: String,
    /// The same for traffic between containers; empty: as `advertise`.
    #[serde(default)]
    pub(crate) data_path: String,
    /// Where managers were last known to be.
    #[serde(default)]
    pub(crate) managers: Vec<ManagerPeer>,
}

impl Membership {
    /// What the cluster port listens on. Where the node is known by an address of IPv6, all addresses of
    /// IPv4, which Docker's command line asks for by default, are those of IPv6 too.
    pub(crate) fn listening(&self) -> Option<SocketAddr> {
        let listen = self.listen?;
        let is_any = listen.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let is_v6 = is_any && self.advertised().is_ok_and(|addr| addr.is_ipv6());
        let any_v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, listen.port()));
        Some(if is_v6 { any_v6 } else { listen })
    }

    /// The address that other nodes see this one at.
    pub(crate) fn advertised(&self) -> Result<SocketAddr, AddressError> {
        let port = self.listen.map_or(CLUSTER_PORT, |addr| addr.port());
        address::resolve("--advertise-addr", &self.advertise, port, self.others())
    }

    /// Where the other managers are.
    fn others(&self) -> impl Iterator<Item = &str> + Clone {
        let others = self.managers.iter();
        let others = others.filter(|manager| manager.node != self.node);
        others.map(|manager| manager.addr.as_str())
    }

    /// Where other nodes send the traffic of cluster networks.
    pub(crate) fn data_addr(&self) -> Result<IpAddr, AddressError> {
        if self.data_path.is_empty() {
            return Ok(place::data_addr(self.advertised()?.ip(), self.others()));
        }
        Ok(address::resolve("--data-path-addr", &self.data_path, CLUSTER_PORT, [])?.ip())
    }

    pub(crate) fn raft(&self) -> Option<RaftId> {
        self.raft.map(RaftId)
    }
}

impl Home {
    /// Makes the directories, and takes them for this process. Directories of another daemon are refused untouched.
    pub(crate) fn open(data: &Path, exec: &Path) -> Result<Self, HomeError> {
        Self::take(Roots::look(data, exec, Purpose::Start)?)
    }

    /// Like [`Home::open`], for directories that a daemon has had; `None` when none ever had this data root.
    pub(crate) fn open_existing(data: &Path, exec: &Path) -> Result<Option<Self>, HomeError> {
        let roots = Roots::look(data, exec, Purpose::Purge)?;
        let is_known = roots.instance.is_some();
        is_known.then(|| Self::take(roots)).transpose()
    }

    fn take(roots: Roots) -> Result<Self, HomeError> {
        let Roots {
            data,
            exec,
            instance,
        } = roots;
        for directory in [&data, &exec] {
            // Parents may lead to the API socket. `roots::restrict` closes the roots themselves.
            create_directory(directory, 0o711)?;
        }
        let lock = lock(&data.join("lock"))?;
        let (instance, claim) = name(&data, instance)?;
        let mark = roots::mark(&exec, &data, &instance)?;
        Ok(Self {
            data,
            exec,
            instance,
            unlock_key: RwLock::default(),
            lock,
            _mark: mark,
            _claim: claim,
        })
    }

    /// Lets whoever wants the directories next wait for them: this process is about to end.
    pub(crate) fn announce_end(&self) {
        // Without it they are refused, and try again themselves.
        let _ = write_holder(&self.lock, ENDING);
    }

    /// Fails unless the node is one whose tasks may run in memory only: no manager, and without containers.
    pub(crate) fn check_null_runtime(&self) -> Result<(), HomeError> {
        let refuse = |what| {
            let path = self.data.clone();
            Err(HomeError::NoLoadGenerator { path, what })
        };
        if self.membership()?.is_some_and(|m| m.raft.is_some()) {
            return refuse("is a manager");
        }
        // Where the runtime keeps what is left of a container: its log, its writable layer.
        let mut kept = fs::read_dir(self.data.join("containers/containers"));
        if kept.as_mut().is_ok_and(|kept| kept.next().is_some()) {
            return refuse("has containers");
        }
        Ok(())
    }

    pub(crate) fn cgroup_parent(&self) -> String {
        format!("{INSTANCE_PREFIX}{}", self.instance)
    }

    /// A directory below the data root, made if need be.
    pub(crate) fn directory(&self, name: &str) -> Result<PathBuf, HomeError> {
        let first = name.split('/').next().unwrap_or_default();
        debug_assert!(
            roots::IN_DATA_ROOT.contains(&first),
            "{first} would outlive a purge: it is not listed in roots.rs"
        );
        let path = self.data.join(name);
        create_directory(&path, 0o700)?;
        Ok(path)
    }

    fn membership_path(&self) -> PathBuf {
        self.data.join("swarm").join("membership.json")
    }

    pub(crate) fn membership(&self) -> Result<Option<Membership>, HomeError> {
        let path = self.membership_path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|source| HomeError::Damaged { path, source }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(HomeError::Io {
                action: "read",
                path,
                source,
            }),
        }
    }

    /// Remembers the membership, on the disk when this returns.
    pub(crate) fn remember(&self, membership: &Membership) -> Result<(), HomeError> {
        let path = self.membership_path();
        let directory = self.directory("swarm")?;
        let io = |action| {
            let path = path.clone();
            move |source| HomeError::Io {
                action,
                path,
                source,
            }
        };
        let bytes = serde_json::to_vec_pretty(membership).map_err(|source| HomeError::Damaged {
            path: path.clone(),
            source,
        })?;
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary).map_err(io("write"))?;
        file.write_all(&bytes).map_err(io("write"))?;
        file.sync_all().map_err(io("flush"))?;
        fs::rename(&temporary, &path).map_err(io("rename"))?;
        File::open(&directory)
            .and_then(|d| d.sync_all())
            .map_err(io("flush the directory of"))
    }

    /// Fails if the node is in a swarm all the same, and only the record of it is gone. To be asked while the node has tasks:
    /// joining, which writes the record late, begins without any, and leaving removes it when they have ended.
    pub(crate) fn check_no_swarm(&self) -> Result<(), HomeError> {
        let path = self.membership_path();
        let has_part = self.certificates().exists() || self.data.join("swarm/raft").exists();
        if has_part && !path.exists() {
            return Err(HomeError::Missing { path });
        }
        Ok(())
    }

    fn certificates(&self) -> PathBuf {
        self.data.join("swarm").join("certificates")
    }

    /// Forgets the swarm: its state on this node goes.
    pub(crate) fn forget_swarm(&self) -> Result<(), HomeError> {
        remove_tree(&self.data.join("swarm"))?;
        self.set_unlock_key(None);
        Ok(())
    }
}

/// Removes a directory and all below it; one that is not there is fine.
pub(crate) fn remove_tree(path: &Path) -> Result<(), HomeError> {
    match fs::remove_dir_all(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(HomeError::Io {
            action: "remove",
            path: path.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

fn create_directory(path: &Path, mode: u32) -> Result<(), HomeError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .map_err(|source| HomeError::Io {
            action: "make directory",
            path: path.to_owned(),
            source,
        })
}

/// Takes the lock of a data root, and waits for it while the daemon that has it is ending.
fn lock(path: &Path) -> Result<Flock<File>, HomeError> {
    let io = |action| {
        move |source| HomeError::Io {
            action,
            path: path.to_owned(),
            source,
        }
    };
    let deadline = Instant::now() + ENDING_PATIENCE;
    loop {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)
            .map_err(io("open"))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => {
                write_holder(&file, "").map_err(io("write"))?;
                return Ok(file);
            }
            Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
                let mut holder = String::new();
                // Only for the message, and to know whether waiting is worth while.
                let _ = file.read_to_string(&mut holder);
                if holder.ends_with(ENDING) && Instant::now() < deadline {
                    std::thread::sleep(ENDING_PAUSE);
                    continue;
                }
                let pid = holder.trim_end_matches(ENDING).to_owned();
                let path = path.parent().unwrap_or(path).to_owned();
                return Err(HomeError::InUse { path, pid });
            }
            Err((_, errno)) => return Err(io("lock")(errno.into())),
        }
    }
}

/// Writes into a lock file who has it.
fn write_holder(file: &File, state: &str) -> io::Result<()> {
    let text = format!("{}{state}", std::process::id());
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)
}

/// Gives the data root its name, or keeps the `known` one, and takes the name for this process.
fn name(data: &Path, known: Option<String>) -> Result<(String, UnixDatagram), HomeError> {
    let path = data.join("instance");
    let is_written = roots::read_instance(data)?.is_some();
    let claimed = known.map(|name| (claim(data, &name), name));
    let (name, claim) = match claimed {
        // A known name that the data root itself does not have may be another daemon's by now.
        Some((claimed, name)) if is_written || claimed.is_ok() => (name, claimed?),
        _ => {
            let name: String = (0..INSTANCE_LEN)
                .map(|_| {
                    char::from_digit(rand::random_range(0..36), 36).expect("a digit of base 36")
                })
                .collect();
            let claim = claim(data, &name)?;
            (name, claim)
        }
    };
    if !is_written {
        fs::write(&path, &name).map_err(|source| HomeError::Io {
            action: "write",
            path,
            source,
        })?;
    }
    Ok((name, claim))
}

/// Takes the instance's name for this process: an abstract address (unix(7)), which the kernel frees when the
/// process ends, however it does.
fn claim(data: &Path, instance: &str) -> Result<UnixDatagram, HomeError> {
    let addr = UnixAddr::from_abstract_name(format!("shoal-{instance}"));
    let claimed = addr.and_then(|addr| UnixDatagram::bind_addr(&addr));
    claimed.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => RootError::Copy {
            path: data.to_owned(),
            instance: instance.to_owned(),
        }
        .into(),
        _ => HomeError::Io {
            action: "take the instance's name for",
            path: data.to_owned(),
            source,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_daemon_is_refused_and_told_who_holds_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (data, exec) = (dir.path().join("d"), dir.path().join("e"));
        let home = Home::open(&data, &exec).unwrap();
        let error = Home::open(&data, &exec).expect_err("in use");
        assert!(
            error.to_string().contains(&std::process::id().to_string()),
            "{error}"
        );
        let instance = home.instance.clone();
        let (copy, other) = (dir.path().join("copy"), dir.path().join("other"));
        fs::create_dir(&copy).unwrap();
        fs::copy(data.join("instance"), copy.join("instance")).unwrap();
        let error = Home::open(&copy, &other).expect_err("a copy");
        assert!(error.to_string().contains(&instance), "{error}");
        fs::remove_file(copy.join("instance")).unwrap();
        assert_ne!(Home::open(&copy, &other).unwrap().instance, instance);
        drop(home);
        assert_eq!(Home::open(&data, &exec).unwrap().instance, instance);
    }

    #[test]
    fn a_node_with_containers_or_a_manager_is_no_load_generator() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        home.check_null_runtime().unwrap();
        let manager = Membership {
            node: NodeId::from_random([1; 17]),
            raft: Some(7),
            listen: None,
            advertise: String::new(),
            data_path: String::new(),
            managers: Vec::new(),
        };
        home.remember(&manager).unwrap();
        let said = home.check_null_runtime().unwrap_err().to_string();
        assert!(said.contains("is a manager"), "{said}");
        let worker = Membership {
            raft: None,
            ..manager
        };
        home.remember(&worker).unwrap();
        home.check_null_runtime().unwrap();
        fs::create_dir_all(home.data.join("containers/containers/a")).unwrap();
        let said = home.check_null_runtime().unwrap_err().to_string();
        assert!(said.contains("has containers"), "{said}");
    }

    #[test]
    fn membership_is_remembered_until_it_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        assert_eq!(home.membership().unwrap(), None);
        let membership = Membership {
            node: NodeId::from_random([1; 17]),
            raft: Some(7),
            listen: None,
            advertise: "eth0".to_owned(),
            data_path: String::new(),
            managers: Vec::new(),
        };
        home.remember(&membership).unwrap();
        assert_eq!(home.membership().unwrap(), Some(membership));
        fs::write(home.membership_path(), "{").unwrap();
        assert!(matches!(home.membership(), Err(HomeError::Damaged { .. })));
        home.forget_swarm().unwrap();
        home.forget_swarm().unwrap();
        assert_eq!(home.membership().unwrap(), None);
    }

    #[test]
    fn a_part_of_the_swarm_that_is_missing_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        home.check_no_swarm().unwrap();
        home.raft_key(false).unwrap();
        home.directory("swarm/raft").unwrap();
        let missing = |result: Result<(), HomeError>| result.unwrap_err().to_string();
        let said = missing(home.check_no_swarm());
        assert!(said.contains("membership.json is missing"), "{said}");
        let said = missing(home.credentials().map(drop));
        assert!(said.contains("certificates is missing"), "{said}");
        home.raft_key(true).unwrap();
        fs::remove_file(dir.path().join("d/swarm/raft.key")).unwrap();
        home.raft_key(true)
            .expect_err("another key would not open the state");
    }
}
