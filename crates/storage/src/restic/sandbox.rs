//! Starts a program in a root directory that has only the files it needs.
//!
//! The root is a tmpfs in the mount namespace of one thread, so credentials never reach a disk and
//! a crash leaves no mount behind. The kernel kills the program when that thread ends.

use std::{
    env, fs,
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Stdio,
    thread,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::{
        prctl,
        signal::Signal,
        statvfs::{FsFlags, statvfs},
    },
    unistd,
};
use rustix::thread::CapabilitySet;
use shoal_types::wire::backup::{Failure, FailureKind};
use tokio::{
    process::{Child, ChildStdin, Command},
    runtime::Handle,
    sync::oneshot,
};

use crate::capabilities::keep_only;

/// The host's libraries, root certificates and settings for name resolution.
const SYSTEM: [&str; 15] = [
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/nix/store",
    "/dev/null",
    "/dev/urandom",
    "/etc/ca-certificates",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/pki",
    "/etc/resolv.conf",
    "/etc/ssl",
];
/// The bundles of root certificates of Debian, Fedora before and since 44, openSUSE and Alpine.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The host's bundle inside of the sandbox. Its own path may be a link that leads outside of [`SYSTEM`].
const BUNDLE: &str = "/etc/roots.pem";
const NONE: Option<&str> = None;

/// The contents of a root directory. Paths inside of it are absolute.
#[derive(Clone, Default)]
pub(super) struct Sandbox {
    /// The host's path, the path inside, and whether it is writable.
    pub(super) binds: Vec<(PathBuf, &'static str, bool)>,
    pub(super) files: Vec<(&'static str, String)>,
    pub(super) archive: Option<(&'static str, Vec<u8>)>,
    pub(super) blobs: Vec<PathBuf>,
    pub(super) env: Vec<(&'static str, String)>,
    pub(super) args: Vec<String>,
    /// A file that must exist on the host. It is checked in the namespace, where its file system
    /// can no longer be unmounted.
    pub(super) marker: Option<PathBuf>,
}

/// A running program, which is killed when this is dropped.
pub(super) struct Process {
    pub(super) child: Child,
    /// Dropped after `child`, so that the program cannot take a cancelled input for a complete one.
    pub(super) stdin: Option<ChildStdin>,
    release: oneshot::Sender<()>,
    released: oneshot::Receiver<()>,
}

impl Process {
    /// Kills the program if it still runs, and waits until its mounts are gone.
    pub(super) async fn close(mut self) {
        // Both fail only if there is nothing to wait for.
        let _ = self.child.kill().await;
        drop(self.release);
        let _ = self.released.await;
    }
}

impl Sandbox {
    /// Runs `program`. `root` is an empty directory, which stays empty for the host.
    pub(super) async fn spawn(
        self,
        program: &'static str,
        root: PathBuf,
        capabilities: CapabilitySet,
    ) -> io::Result<Process> {
        let (report, started) = oneshot::channel();
        let (release, is_done) = oneshot::channel::<()>();
        let (on_exit, released) = oneshot::channel::<()>();
        let runtime = Handle::current();

        thread::Builder::new().spawn(move || {
            let _on_exit = on_exit;
            if let Err(error) = self.enter(&root) {
                let _ = report.send(Err(error));
                return;
            }

            let context = runtime.enter();
            // If the caller is gone, the child is dropped and thereby killed.
            let _ = report.send(self.start(program, capabilities));
            drop(context);

            let _ = is_done.blocking_recv();
            // The end of the thread also unmounts it, but only after the caller has continued.
            let _ = umount2("/", MntFlags::MNT_DETACH);
        })?;

        let mut child: Child = started.await.map_err(io::Error::other)??;
        Ok(Process {
            stdin: child.stdin.take(),
            child,
            release,
            released,
        })
    }

    /// Moves the calling thread into the new root.
    fn enter(&self, root: &Path) -> io::Result<()> {
        // The first check also triggers an automatic mount, which would not reach the namespace.
        self.check_marker()?;
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        self.check_marker()?;

        // restic tests a lock of its own host by sending SIGHUP to the process ID in the lock.
        // After a reboot, that ID belongs to an unrelated process.
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let host = unistd::gethostname()?.to_string_lossy().into_owned();
        unistd::sethostname(format!("{host:.40}-{boot:.8}"))?;

        let size = self
            .archive
            .as_ref()
            .map_or(0, |(_, content)| content.len())
            + (4 << 20);
        let (tmpfs, options) = (Some("tmpfs"), format!("mode=700,size={size}"));
        mount(tmpfs, root, tmpfs, MsFlags::MS_NODEV, Some(&*options))?;
        let inside = |path: &str| root.join(path.trim_start_matches('/'));
        for path in SYSTEM.into_iter().filter(|path| Path::new(path).exists()) {
            bind(Path::new(path), &inside(path), false)?;
        }
        if let Some(path) = BUNDLES.iter().map(Path::new).find(|path| path.is_file()) {
            bind(path, &inside(BUNDLE), false)?;
        }
        for (source, path, is_writable) in &self.binds {
            bind(source, &inside(path), *is_writable)?;
        }
        for blob in &self.blobs {
            let name = blob.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
            bind(blob, &root.join("blobs/sha256").join(name), false)?;
        }
        if let Some((path, content)) = &self.archive {
            create(&inside(path))?.write_all(content)?;
        }
        for (path, content) in &self.files {
            create(&inside(path))?.write_all(content.as_bytes())?;
        }

        // Detaching the old root releases the copies of the other volumes' mounts.
        unistd::chdir(root)?;
        unistd::pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        Ok(unistd::chdir("/")?)
    }

    fn check_marker(&self) -> io::Result<()> {
        match &self.marker {
            Some(path) if !path.is_file() => Err(io::Error::new(
                io::ErrorKind::NotConnected,
                format!(
                    "the marker file {} is missing; mount the same shared directory on every node, or create that file on a new disk",
                    path.display()
                ),
            )),
            _ => Ok(()),
        }
    }

    #[allow(unsafe_code, reason = "only the child can set its parent-death signal")]
    fn start(&self, program: &str, capabilities: CapabilitySet) -> io::Result<Child> {
        let mut command = Command::new(program);
        command
            .args(&self.args)
            .env_clear()
            .env("SSL_CERT_FILE", BUNDLE)
            .envs(self.env.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let parent = unistd::getpid();
        let prepare = move || -> io::Result<()> {
            // Without a terminal, nothing can prompt for a password.
            unistd::setsid()?;
            keep_only(capabilities)?;
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            if unistd::getppid() == parent {
                Ok(())
            } else {
                Err(io::ErrorKind::Interrupted.into())
            }
        };
        // SAFETY: the closure only makes system calls, and neither allocates nor locks.
        unsafe { command.pre_exec(prepare) };
        command.spawn()
    }
}

fn bind(source: &Path, target: &Path, is_writable: bool) -> io::Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else {
        create(target)?;
    }

    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)?;
    if !is_writable {
        let mut flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        // A user namespace cannot clear the restrictions of the host's mount.
        let current = statvfs(target)?.flags();
        flags.set(MsFlags::MS_NODEV, current.contains(FsFlags::ST_NODEV));
        flags.set(MsFlags::MS_NOEXEC, current.contains(FsFlags::ST_NOEXEC));
        mount(NONE, target, NONE, flags | MsFlags::MS_NOSUID, NONE)?;
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<fs::File> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut options = fs::File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Finds a program in the daemon's `PATH`.
pub(super) fn find(name: &str, package: &str) -> Result<PathBuf, Failure> {
    let search = env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
    let is_program = |path: &PathBuf| {
        let is_executable = |m: fs::Metadata| m.is_file() && m.permissions().mode() & 0o111 != 0;
        path.is_absolute() && fs::metadata(path).is_ok_and(is_executable)
    };

    let mut paths = env::split_paths(&search).map(|directory| directory.join(name));
    paths.find(is_program).ok_or_else(|| {
        let message = format!("{name} is not installed on the node; install the package {package}");
        Failure::new(FailureKind::Program, message)
    })
}
