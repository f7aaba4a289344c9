//! Creates a container from a bundle. The container then waits to be started.

use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use oci_spec::runtime::Spec;

use super::error::{BundleError, Context};
use super::lifecycle::CGROUPS;
use super::parent::{self, Console, ConsoleSockets, NamespaceGuard, SpawnedProcess};
use super::record::{Containers, ProcessId, Record, StateDirectory, absolute};
use super::systemd::Scope;
use super::{hooks, properties};
use crate::cgroup::{Cgroup, CgroupHost};
use crate::child::{BundleSetup, become_bundle};
use crate::plan::{BundlePlan, InvalidSpec, device_rules};
use crate::sys::process::{self, Cloned, clone_child};

/// The options for creating a container, in addition to its spec.
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The directory with `config.json`.
    pub bundle: PathBuf,
    /// The receiver of the process's terminal, if it has one.
    pub console: Console,
    /// The file that receives the PID of the container's first process.
    pub pid_file: Option<PathBuf>,
    /// Change the root without pivot_root(2), for a bundle on a RAM disk.
    pub no_pivot: bool,
    /// Let the container inherit the caller's session keyring.
    pub no_new_keyring: bool,
    /// How many descriptors after the standard ones, and after those of systemd, the program keeps.
    pub preserve_fds: u32,
}

impl Containers {
    /// Creates a container, which then waits for [`Containers::start`]. On failure, nothing is left
    /// behind.
    pub fn create(&self, id: &str, options: &CreateOptions) -> Result<SpawnedProcess, BundleError> {
        let bundle = absolute(&options.bundle)?;
        let (spec, warnings) = read_spec(&bundle)?;
        let first = spec.process().clone().unwrap_or_default();
        let annotations = serde_json::to_value(spec.annotations()).unwrap_or_default();
        let version = spec.version().clone();
        let resources = spec
            .linux()
            .as_ref()
            .and_then(|linux| linux.resources().as_ref());
        let devices = resources.map(device_rules).transpose()?.unwrap_or_default();
        let mut plan = BundlePlan::new(id, &bundle, spec)?;
        plan.root = absolute(&plan.root)?;
        let kept = parent::keep(options.preserve_fds, &mut plan.process)?;
        let sockets = ConsoleSockets::open(&options.console, plan.process.terminal)?;
        let (cgroup, scope) = self.cgroup(id, &plan)?;
        let record = Record {
            version,
            id: id.to_owned(),
            rootfs: plan.root.clone(),
            bundle,
            created: jiff::Timestamp::now().to_string(),
            annotations,
            cgroup,
            unit: scope.as_ref().map(|scope| scope.unit.clone()),
            maker: ProcessId::of(std::process::id()).ok_or(BundleError::Missing)?,
            process: None,
            own_pids: plan.container.namespaces.owns(libc::CLONE_NEWPID),
            own_users: plan.mappings.is_some(),
            spec: first,
            seccomp: plan.container.seccomp.clone(),
            hooks: plan.hooks.clone(),
            devices: Some(devices),
        };
        let state_dir = self.begin(&record)?;
        let mut pending = PendingContainer {
            plan,
            options,
            kept,
            sockets,
            scope,
            record,
            state_dir,
            ran_hooks: false,
        };
        let made = pending.make();
        if made.is_err() {
            pending.undo();
        }
        made.map(|made| SpawnedProcess { warnings, ..made })
    }

    /// Returns the container's cgroup path, and its scope if systemd creates it.
    fn cgroup(&self, id: &str, plan: &BundlePlan) -> Result<(String, Option<Scope>), BundleError> {
        let path = &plan.cgroups_path;
        if self.uses_systemd {
            let scope = Scope::new(path, id)?;
            return Ok((scope.path(), Some(scope)));
        }
        if path.is_empty() {
            return Ok((format!("{CGROUPS}/{id}"), None));
        }
        let is_plain = |part: &str| !matches!(part, "." | "..");
        let clean: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        if clean.is_empty() || !clean.iter().copied().all(is_plain) {
            let reason = format!("{path:?} is not a cgroup path below the root");
            return Err(InvalidSpec::invalid("linux.cgroupsPath", reason).into());
        }
        Ok((clean.join("/"), None))
    }
}

fn read_spec(bundle: &Path) -> Result<(Spec, Vec<String>), BundleError> {
    let path = bundle.join("config.json");
    let text = fs::read(&path).context(format_args!("read {}", path.display()))?;
    super::document::read_spec(&text).map_err(|source| BundleError::Config { path, source })
}

/// A container that is being created.
struct PendingContainer<'a> {
    plan: BundlePlan,
    options: &'a CreateOptions,
    kept: u32,
    sockets: ConsoleSockets,
    scope: Option<Scope>,
    record: Record,
    state_dir: StateDirectory,
    ran_hooks: bool,
}

impl PendingContainer<'_> {
    fn make(&mut self) -> Result<SpawnedProcess, BundleError> {
        let (mut host, name) = CgroupHost::of_path(&self.record.cgroup)?;
        if host.of(&name).is_populated() {
            let text = format!(
                "the cgroup {} already contains processes",
                self.record.cgroup
            );
            return Err(BundleError::State(text));
        }
        let directory = match &self.scope {
            Some(_) => None,
            None => self.make_groups(&mut host, &name)?.open_v2()?,
        };
        let (mut socket, made) = self.clone_process(host.of(&name), directory)?;
        if let Some(mappings) = &self.plan.mappings {
            parent::map_users(made.pid, mappings)?;
        }
        if let Some(scope) = &self.scope {
            scope.start(
                made.pid,
                &properties::of(&self.plan.container.limits, &host),
            )?;
            self.make_groups(&mut host, &name)?;
        }
        parent::answer(&mut socket)?;
        while !parent::read_ready(&mut socket)? {
            self.run_hooks(made.pid)?;
            parent::answer(&mut socket)?;
        }
        parent::set_limits(made.pid, &self.plan.process)?;
        let terminal = self.sockets.terminal()?;
        self.record.process = ProcessId::of(made.pid);
        self.state_dir.save(&self.record)?;
        if let Some(file) = &self.options.pid_file {
            parent::write_pid(file, made.pid)?;
        }
        parent::answer(&mut socket)?;
        Ok(SpawnedProcess { terminal, ..made })
    }

    fn make_groups(&self, host: &mut CgroupHost, name: &str) -> Result<Cgroup, BundleError> {
        let container = &self.plan.container;
        if self.scope.is_none() {
            host.prepare_v2()?;
        }
        Ok(host.create_at(name, &container.limits, &container.device_rules)?)
    }

    /// Clones the container's process, straight into the v2 group `directory` if it is given.
    fn clone_process(
        &mut self,
        group: Cgroup,
        directory: Option<OwnedFd>,
    ) -> Result<(File, SpawnedProcess), BundleError> {
        let plan = &self.plan;
        if !plan.process.terminal {
            let uid = plan.process.uid;
            let mapped = plan.mappings.as_ref();
            let uid = mapped.map_or(Some(uid), |mappings| mappings.host_uid(uid));
            uid.into_iter().for_each(parent::hand_over_streams);
        }
        // The child is visible before it can hide itself, and its memory is a copy of ours.
        process::set_not_dumpable().context("make the runtime non-dumpable")?;
        let (own, other) = UnixStream::pair().context("create a socket")?;
        let mut flags = plan.container.namespaces.clone_flags;
        if plan.mappings.is_some() {
            flags |= u64::from(libc::CLONE_NEWUSER.cast_unsigned());
        }
        let guard = NamespaceGuard::begin(&plan.container.namespaces)?;
        let cloned = clone_child(flags, directory.as_ref().map(AsFd::as_fd));
        if matches!(cloned, Ok(Cloned::Child)) {
            become_bundle(BundleSetup {
                plan,
                cgroup: group,
                parent: other.into(),
                start: &self.state_dir.start(),
                report: &self.state_dir.report(),
                console: self.sockets.console.take(),
                kept: self.kept,
                no_pivot: self.options.no_pivot,
                own_keyring: !self.options.no_new_keyring,
                state: self.record.hook_state("creating"),
            })
        }
        guard.end()?;
        self.sockets.console = None;
        let cloned = cloned.context("clone the container's process")?;
        Ok((OwnedFd::from(own).into(), SpawnedProcess::new(cloned)))
    }

    fn run_hooks(&mut self, pid: u32) -> Result<(), BundleError> {
        self.ran_hooks = true;
        let state = self.record.hook_state("creating").of(pid);
        let all = &self.plan.hooks;
        for (name, list) in [
            ("prestart", all.prestart()),
            ("createRuntime", all.create_runtime()),
        ] {
            hooks::run(name, list.as_deref().unwrap_or_default(), &state)?;
        }
        Ok(())
    }

    /// Removes everything that was created. Errors are ignored, so that the original one is
    /// reported.
    fn undo(&self) {
        let _ = super::lifecycle::clear(&self.record);
        if self.ran_hooks {
            let _ = super::lifecycle::poststop(&self.record);
        }
        let _ = self.state_dir.remove();
    }
}
