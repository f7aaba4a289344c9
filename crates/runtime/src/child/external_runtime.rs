//! Runs a container with another OCI runtime, under a helper process called the keeper.
//!
//! To the supervisor, the keeper looks like a container's first process: it reports readiness, waits for the start signal, and
//! exits with the container's exit code. The keeper runs outside the container, in a mount namespace that has the container's
//! root and bind mounts, and leaves the remaining setup to the external runtime. It is a child subreaper, so the container's
//! first process becomes its child.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use oci_spec::runtime::User;
use rustix::process::{Pid, WaitOptions, set_child_subreaper, wait};

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context, READY, fail};
use super::rootfs::{self, ETC};
use super::setup::{Pipes, open_fifo, set_oom_score};
use super::{files, in_root, sources, user};
use crate::cgroup::{Cgroup, CgroupHost};
use crate::errors::describe;
use crate::paths::ContainerPaths;
use crate::plan::{ExternalRuntime, HostPaths, Input, Plan, PrivateFile, Rlimit};
use crate::sys::{fdpass, process};

/// The inputs of the keeper process.
pub(crate) struct KeeperSetup<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) other: &'a ExternalRuntime,
    pub(crate) paths: &'a ContainerPaths,
    pub(crate) cgroup: &'a Cgroup,
    /// The container's cgroup path, relative to the root of each hierarchy.
    pub(crate) group: PathBuf,
    /// The open file limit, unless the plan sets one.
    pub(crate) descriptors: &'a Rlimit,
    /// Receives the master side of the terminal, if the container has one.
    pub(crate) relay: Option<OwnedFd>,
}

/// Runs a container until it exits. Never returns; a failure is written to the report FIFO.
pub(crate) fn keep(mut setup: KeeperSetup<'_>) -> ! {
    let relay = setup.relay.take();
    let kept: Vec<BorrowedFd<'_>> = relay.iter().map(AsFd::as_fd).collect();
    let opened = process::set_not_dumpable()
        .and_then(|()| process::close_all_but(&kept))
        .and_then(|()| open_fifo(&setup.paths.report_fifo()));
    let Ok(mut report) = opened else {
        process::exit_now(128)
    };
    let runtime = Runtime::new(&setup);
    let begun = Pipes::open(setup.paths)
        .and_then(|pipes| begin(&setup, &runtime, Pipes { relay, ..pipes }, &mut report));
    let first = match begun {
        Ok(first) => first,
        Err(failure) => {
            runtime.delete();
            remove_groups(&setup.group);
            fail(&failure, &mut report)
        }
    };
    // Closing the FIFO tells the supervisor that the command has started.
    drop(report);
    let code = follow(first);
    // Record an OOM kill now, because deleting the container also removes its cgroups and their OOM counter.
    if setup.cgroup.oom_killed() {
        let cause = if setup.cgroup.stayed_within_memory_limit() {
            "node"
        } else {
            ""
        };
        let _ = fs::write(setup.paths.oom_killed(), cause);
    }
    runtime.delete();
    remove_groups(&setup.group);
    process::exit_now(code)
}

/// Creates and starts the container, and returns its first process.
fn begin(
    setup: &KeeperSetup<'_>,
    runtime: &Runtime<'_>,
    pipes: Pipes,
    report: &mut fs::File,
) -> Result<Pid, ChildFailure> {
    let (plan, paths) = (setup.plan, setup.paths);
    rustix::process::setsid().context("create a session")?;
    set_oom_score(plan.process.oom_score_adj.unwrap_or(0));
    let view = RootDirectories::of_host(&plan.rootfs, plan.storage, paths);
    let (bound, user) = mount(plan, &view, &paths.bound())?;
    let place = HostPaths {
        root: view.root.clone(),
        bound,
        files: own_files(plan, &view),
        cgroup: setup.group.clone(),
        user: numbers(plan, &user),
        home: &user.home,
        descriptors: setup.descriptors,
    };
    let config = setup.other.config(&plan.mounts, place);
    let config = serde_json::to_vec(&config).expect("plain data always becomes JSON");
    let path = paths.bundle.join("config.json");
    fs::write(&path, config).context(format_args!("write {}", path.display()))?;

    rustix::process::chdir(&paths.bundle).context("enter the bundle")?;
    let console = match &pipes.relay {
        Some(_) => Some(UnixListener::bind(CONSOLE).context("create a socket")?),
        None => None,
    };
    become_streams(plan, &pipes, user.uid)?;
    // The kernel treats the argument as a boolean, so any PID enables the flag.
    set_child_subreaper(Some(Pid::INIT)).context("become a child subreaper")?;
    runtime.create(console.is_some())?;
    if let (Some(console), Some(relay)) = (console, &pipes.relay) {
        hand_over(&console, relay.as_fd()).context("receive the terminal")?;
    }
    let first = paths.first_process();
    let first = first.ok_or_else(|| {
        let name = runtime.program.display();
        ChildFailure::new(format!("{name} did not write the container's PID"))
    })?;
    let first = i32::try_from(first).ok().and_then(Pid::from_raw);
    let first = first.ok_or_else(|| ChildFailure::new("the container has no process"))?;
    report.write_all(&[READY]).context("report readiness")?;
    let mut start = &pipes.start;
    start
        .read_exact(&mut [0])
        .context("wait for the start signal")?;
    runtime.start()?;
    // Close this process's copies of the streams, so that the output ends when the container's processes exit.
    process::set_stdio(&pipes.null, &pipes.null, &pipes.null)
        .context("close the container's streams")?;
    Ok(first)
}

/// Mounts the container's root and each bind source at its own path below `place`, and resolves the container's user.
fn mount(
    plan: &Plan,
    view: &RootDirectories,
    place: &Path,
) -> Result<(Vec<Option<PathBuf>>, user::User), ChildFailure> {
    let mut sources = sources::sources(&plan.mounts)?;
    rootfs::make_private()?;
    // The files remain on the mounted tmpfs after the handle is dropped.
    drop(files::make(&plan.files, &view.files)?);
    rootfs::mount_root(plan, view, None)?;
    let root = in_root::open_directory(&view.root).context("open the root")?;
    sources::complete_sources(&plan.mounts, &mut sources, root.as_fd(), view)?;
    fs::create_dir_all(place).context(format_args!("create {}", place.display()))?;
    let attach = |(number, source): (usize, &Option<sources::Source>)| {
        let Some(source) = source else {
            return Ok(None);
        };
        let path = place.join(number.to_string());
        let what = format_args!("mount a bind source on {}", path.display());
        source.attach_at(&path).context(what)?;
        Ok(Some(path))
    };
    let bound = sources.iter().enumerate().map(attach);
    let bound = bound.collect::<Result<_, ChildFailure>>()?;
    Ok((bound, user::resolve_below(&plan.process, root.as_fd())?))
}

/// Returns the per-container files, such as `/etc/hosts`, except those that another mount replaces.
fn own_files(plan: &Plan, view: &RootDirectories) -> Vec<PrivateFile> {
    let etc = ETC.iter().filter_map(|name| {
        let target = rootfs::own_etc(plan, name)?;
        Some(PrivateFile {
            source: view.etc.join(name),
            target,
            read_only: plan.readonly_root,
        })
    });
    let given = plan.files.iter().enumerate();
    let given = given.map(|(number, file)| PrivateFile {
        source: view.files.join(number.to_string()),
        target: file.target.clone(),
        read_only: true,
    });
    given.chain(etc).collect()
}

fn numbers(plan: &Plan, user: &user::User) -> User {
    let mut numbers = User::default();
    numbers
        .set_uid(user.uid)
        .set_gid(user.gid)
        .set_umask(Some(plan.process.umask))
        .set_additional_gids(Some(user.groups.clone()));
    numbers
}

/// Replaces this process's standard streams with the container's. The external runtime passes them on.
fn become_streams(plan: &Plan, pipes: &Pipes, uid: u32) -> Result<(), ChildFailure> {
    let ([both_ways, reader], [out, err]) = (&pipes.input, &pipes.output);
    let input = match (&pipes.relay, plan.process.input) {
        (Some(_), _) | (None, Input::Nothing) => &pipes.null,
        (None, Input::Open) => both_ways,
        (None, Input::Once) => reader,
    };
    for file in [both_ways, out, err] {
        rustix::fs::fchown(file, Some(rustix::fs::Uid::from_raw(uid)), None)
            .context("change the owner of the FIFOs")?;
    }
    process::set_stdio(input, out, err).context("set the standard streams")
}

/// Passes the terminal that the external runtime created to the relay.
fn hand_over(console: &UnixListener, relay: BorrowedFd<'_>) -> std::io::Result<()> {
    // The runtime has exited, so its message is already in the socket and the read need not block.
    console.set_nonblocking(true)?;
    let (socket, _) = console.accept()?;
    let mut fds = Vec::new();
    fdpass::receive(socket.as_fd(), &mut [0; 4096], &mut fds)?;
    let master = fds.pop();
    let master =
        master.ok_or_else(|| std::io::Error::other("the runtime sent no file descriptor"))?;
    fdpass::send(relay, &[0], &[master.as_fd()]).map(drop)
}

/// Removes the cgroups that the external runtime may have left in any hierarchy. The keeper's cgroups are removed by the
/// supervisor.
fn remove_groups(group: &Path) {
    if let (Ok(host), Some(name)) = (CgroupHost::find(""), group.to_str()) {
        let all = Cgroup {
            v2: None,
            ..host.of(name)
        };
        let _ = all.remove_with_keeper(Duration::ZERO);
    }
}

/// Waits until the container exits, and returns its exit code.
fn follow(first: Pid) -> i32 {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == first => {
                let signalled = status.terminating_signal().map(|signal| 128 + signal);
                return status.exit_status().or(signalled).unwrap_or(255);
            }
            // An orphan of the container was reaped.
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            // There is no child left to wait for.
            Err(_) => return 255,
        }
    }
}

/// The path of the console socket. It is relative to the bundle directory, because an absolute path may be too long for a
/// socket address.
const CONSOLE: &str = "console";

/// Calls the external runtime for one container.
struct Runtime<'a> {
    program: &'a Path,
    paths: &'a ContainerPaths,
    id: &'a str,
}

impl<'a> Runtime<'a> {
    fn new(setup: &KeeperSetup<'a>) -> Self {
        Self {
            program: &setup.other.program,
            paths: setup.paths,
            id: &setup.plan.id,
        }
    }

    fn log(&self) -> PathBuf {
        self.paths.bundle.join("runtime.log")
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.program);
        command
            // The supervisor has no `PATH`, and the runtime may need one.
            .env(
                "PATH",
                "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            )
            .arg("--root")
            .arg(self.paths.bundle.join("runtime"))
            .arg("--log")
            .arg(self.log())
            .args(["--log-format", "json", name]);
        command
    }

    fn create(&self, has_terminal: bool) -> Result<(), ChildFailure> {
        let mut command = self.command("create");
        command.arg("--bundle").arg(&self.paths.bundle);
        command.arg("--pid-file").arg(self.paths.pid_file());
        if has_terminal {
            command.args(["--console-socket", CONSOLE]);
        }
        self.run(command)
    }

    fn start(&self) -> Result<(), ChildFailure> {
        self.run(self.command("start"))
    }

    /// Deletes the runtime's state of the container, if there is any.
    fn delete(&self) {
        let mut command = self.command("delete");
        command
            .arg("--force")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let _ = self.run(command);
    }

    fn run(&self, mut command: Command) -> Result<(), ChildFailure> {
        let name = self.program.display();
        let status = command.arg(self.id).status().map_err(|error| {
            let message = format!("failed to run the runtime {name}: {}", describe(&error));
            ChildFailure::new(message)
        })?;
        if status.success() {
            return Ok(());
        }
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let message = last_error(&log).unwrap_or_else(|| format!("{name} failed with {status}"));
        let message = lowercase_os_errors(&message);
        Err(ChildFailure {
            exit_code: code_of(&message),
            ..ChildFailure::new(message)
        })
    }
}

/// Returns the last error in a runtime's log, which has one JSON object per line.
fn last_error(log: &str) -> Option<String> {
    let entries = log.lines().rev();
    let mut entries = entries.filter_map(|line| serde_json::from_str(line).ok());
    let is_error = |entry: &serde_json::Value| entry["level"] == "error";
    let entry = entries.find(is_error)?;
    Some(entry["msg"].as_str()?.to_owned())
}

/// Lowercases OS errors as Go does, because Docker's CLI derives its exit status from them.
fn lowercase_os_errors(message: &str) -> String {
    let words = [
        ("No such file or directory", "no such file or directory"),
        ("Permission denied", "permission denied"),
        ("Is a directory", "is a directory"),
    ];
    let replace = |text: String, (theirs, gos): (&str, &str)| text.replace(theirs, gos);
    words.into_iter().fold(message.to_owned(), replace)
}

/// Returns the exit code that Docker assigns to a runtime's error message.
fn code_of(message: &str) -> i32 {
    let says = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
    let is_about_program = says(&["exec", "executable"]);
    if says(&["executable file not found", "executable file `"])
        || is_about_program && says(&["no such file or directory", "not found"])
    {
        127
    } else if is_about_program
        && says(&["permission denied", "is a directory", "exec format error"])
    {
        126
    } else {
        128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_from_an_external_runtime_produce_docker_exit_codes() {
        let log = "{\"level\":\"warning\",\"msg\":\"old kernel\"}\n\
            {\"level\":\"error\",\"msg\":\"exec: \\\"nope\\\": executable file not found in $PATH\"}\n\
            not JSON\n{\"level\":\"debug\",\"msg\":\"bye\"}\n";
        let message = last_error(log).expect("an error");
        assert!(message.starts_with("exec: \"nope\""), "{message}");
        for (message, code) in [
            (message.as_str(), 127),
            (
                "executable file `nope` not found in $PATH: no such file or directory",
                127,
            ),
            ("exec: \"/etc\": is a directory", 126),
            ("open executable: permission denied", 126),
            ("mount proc: permission denied", 128),
        ] {
            assert_eq!(code_of(message), code, "{message}");
        }
        assert_eq!(last_error(""), None);
    }
}
