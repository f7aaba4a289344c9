//! Opens a daemon's data root and exec root, and locks them against other daemons.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::{
        linux::net::SocketAddrExt,
        unix::{
            fs::FileExt,
            net::{SocketAddr as UnixAddr, UnixDatagram},
        },
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nix::fcntl::{Flock, FlockArg};
use parking_lot::RwLock;
use shoal_types::object::UnlockKey;

use super::{
    error::DirectoryError,
    files::{create_directory, open_private},
    layout::{IN_DATA_ROOT, INSTANCE_LEN, INSTANCE_PREFIX, read_instance},
    ownership::{self, Purpose, Roots},
};

/// The text that a daemon appends to the PID in its lock file when it begins to shut down.
const STOPPING: &str = " is stopping";
/// How long a new daemon waits for one that is shutting down.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(20);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
const STOPPING_POLL: Duration = Duration::from_millis(10);

/// A daemon's data root and exec root, locked until this is dropped.
#[derive(Debug)]
pub(crate) struct Directories {
    pub(crate) data: PathBuf,
    pub(crate) exec: PathBuf,
    /// The name that identifies this daemon's kernel objects, such as cgroups and interfaces. It never changes for a data root.
    pub(crate) instance: String,
    /// The key that encrypts the manager's keys on disk. `None` without autolock.
    pub(super) unlock_key: RwLock<Option<UnlockKey>>,
    lock: Flock<File>,
    _mark: Flock<File>,
    _claim: UnixDatagram,
}

impl Directories {
    /// Creates and locks the roots. If they belong to another daemon, this fails without changing anything.
    pub(crate) fn open(data: &Path, exec: &Path) -> Result<Self, DirectoryError> {
        Self::take(Roots::check(data, exec, Purpose::Start)?)
    }

    /// Like [`Directories::open`], but returns `None` if no daemon has used this data root.
    pub(crate) fn open_existing(data: &Path, exec: &Path) -> Result<Option<Self>, DirectoryError> {
        let roots = Roots::check(data, exec, Purpose::Purge)?;
        let is_known = roots.instance.is_some();
        is_known.then(|| Self::take(roots)).transpose()
    }

    fn take(roots: Roots) -> Result<Self, DirectoryError> {
        let Roots {
            data,
            exec,
            instance,
        } = roots;
        for directory in [&data, &exec] {
            // Parent directories must stay searchable for the API socket. `restrict` sets the modes of the roots themselves.
            create_directory(directory, 0o711)?;
        }
        let lock = lock(&data.join("lock"))?;
        let (instance, claim) = instance_name(&data, instance)?;
        let mark = ownership::mark(&exec, &data, &instance)?;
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

    /// Makes the next daemon wait for this one to exit, instead of failing.
    pub(crate) fn mark_stopping(&self) {
        // Ignore errors. At worst, the next daemon fails to start and has to be started again.
        let _ = write_holder(&self.lock, STOPPING);
    }

    pub(crate) fn cgroup_parent(&self) -> String {
        format!("{INSTANCE_PREFIX}{}", self.instance)
    }

    /// Returns a directory in the data root, and creates it if needed.
    pub(crate) fn directory(&self, name: &str) -> Result<PathBuf, DirectoryError> {
        let first = name.split('/').next().unwrap_or_default();
        debug_assert!(
            IN_DATA_ROOT.contains(&first),
            "{first} would outlive a purge: it is not listed in layout.rs"
        );
        let path = self.data.join(name);
        create_directory(&path, 0o700)?;
        Ok(path)
    }
}

/// Locks a data root. Waits if the daemon that holds it is shutting down.
pub(crate) fn lock(path: &Path) -> Result<Flock<File>, DirectoryError> {
    let io = |action| DirectoryError::io(action, path);
    let deadline = Instant::now() + STOPPING_TIMEOUT;
    loop {
        let file = open_private(path).map_err(io("open"))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => {
                write_holder(&file, "").map_err(io("write"))?;
                return Ok(file);
            }
            Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
                let mut holder = String::new();
                // Ignore read errors, because the contents only affect the error message and whether to wait.
                let _ = file.read_to_string(&mut holder);
                if holder.ends_with(STOPPING) && Instant::now() < deadline {
                    std::thread::sleep(STOPPING_POLL);
                    continue;
                }
                let pid = holder.trim_end_matches(STOPPING).to_owned();
                let path = path.parent().unwrap_or(path).to_owned();
                return Err(DirectoryError::InUse { path, pid });
            }
            Err((_, errno)) => return Err(io("lock")(errno.into())),
        }
    }
}

/// Writes this process's pid and `state` to the lock file.
fn write_holder(file: &File, state: &str) -> io::Result<()> {
    let text = format!("{}{state}", std::process::id());
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)
}

/// Claims the `known` instance name or a new one, and stores it in the data root.
fn instance_name(
    data: &Path,
    known: Option<String>,
) -> Result<(String, UnixDatagram), DirectoryError> {
    let path = data.join("instance");
    let is_written = read_instance(data)?.is_some();
    let claimed = known.map(|name| (claim(data, &name), name));
    let (name, claim) = match claimed {
        // If the instance file is missing, another daemon may now use the known name. In that case, generate a new name.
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
        fs::write(&path, &name)
            .and_then(|()| fs::File::open(&path)?.sync_all())
            .and_then(|()| fs::File::open(data)?.sync_all())
            .map_err(DirectoryError::io("write", &path))?;
    }
    Ok((name, claim))
}

/// Claims an instance name by binding an abstract socket (unix(7)), which the kernel releases when the process exits.
fn claim(data: &Path, instance: &str) -> Result<UnixDatagram, DirectoryError> {
    let addr = UnixAddr::from_abstract_name(format!("shoal-{instance}"));
    let claimed = addr.and_then(|addr| {
        // A child of the previous daemon holds the socket until it has executed its program.
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            match UnixDatagram::bind_addr(&addr) {
                Err(error)
                    if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline =>
                {
                    std::thread::sleep(STOPPING_POLL);
                }
                bound => return bound,
            }
        }
    });
    claimed.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => DirectoryError::Copy {
            path: data.to_owned(),
            instance: instance.to_owned(),
        },
        _ => DirectoryError::io("claim the instance name of", data)(source),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_waits_for_the_last_copy_of_the_previous_socket() {
        let (data, name) = (Path::new("data"), format!("test{}", rand::random::<u64>()));
        let inherited = claim(data, &name).unwrap();
        std::thread::spawn(move || {
            std::thread::sleep(5 * STOPPING_POLL);
            drop(inherited);
        });
        claim(data, &name).unwrap();
    }

    #[test]
    fn a_second_daemon_is_refused_and_told_who_holds_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (data, exec) = (dir.path().join("d"), dir.path().join("e"));
        let dirs = Directories::open(&data, &exec).unwrap();
        let error = Directories::open(&data, &exec).expect_err("in use");
        assert!(
            error.to_string().contains(&std::process::id().to_string()),
            "{error}"
        );
        let instance = dirs.instance.clone();
        let (copy, other) = (dir.path().join("copy"), dir.path().join("other"));
        fs::create_dir(&copy).unwrap();
        fs::copy(data.join("instance"), copy.join("instance")).unwrap();
        let error = Directories::open(&copy, &other).expect_err("a copy");
        assert!(error.to_string().contains(&instance), "{error}");
        fs::remove_file(copy.join("instance")).unwrap();
        assert_ne!(Directories::open(&copy, &other).unwrap().instance, instance);
        drop(dirs);
        assert_eq!(Directories::open(&data, &exec).unwrap().instance, instance);
    }
}
