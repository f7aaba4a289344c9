//! Namespaces that a container shares with the host or another container, and its access to host devices.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use oci_spec::runtime::{
    Linux, LinuxBlockIoBuilder, LinuxCpu, LinuxDevice, LinuxDeviceType, LinuxMemory,
    LinuxNamespaceBuilder, LinuxNamespaceType, LinuxThrottleDevice, LinuxThrottleDeviceBuilder,
    LinuxWeightDevice, LinuxWeightDeviceBuilder, MountBuilder, Spec,
};

use super::{context::Joins, error::SpecError};
use crate::{
    blueprint::{
        Blueprint, DeviceAccess, DeviceMapping, DeviceWeight, HostLimits, HostOptions, Share,
        Throttle, ThrottleKind,
    },
    container::devices::{device, numbers, rule},
};

const SHM: &str = "/dev/shm";

pub(super) fn apply(oci: &mut Spec, blueprint: &Blueprint, joins: &Joins) -> Result<(), SpecError> {
    let host = &blueprint.host;
    if *host == HostOptions::default() {
        return Ok(());
    }
    if !host.domainname.is_empty() {
        oci.set_domainname(Some(host.domainname.clone()));
    }
    share(oci, host, joins);
    if host.without_shm
        && let Some(mounts) = oci.mounts_mut()
    {
        mounts.retain(|mount| *mount.destination() != Path::new(SHM));
    }
    if host.shm_bytes > 0 && host.ipc == Share::Own {
        edit_mount(oci, SHM, |options| {
            options.retain(|option| !option.starts_with("size="));
            options.push(format!("size={}", host.shm_bytes));
        });
    }
    for (target, is_writable) in [
        ("/sys", host.privileged),
        (
            "/sys/fs/cgroup",
            host.writable_cgroups || host.privileged && !host.read_only_cgroups,
        ),
    ] {
        if is_writable {
            edit_mount(oci, target, |options| {
                options.retain(|option| option != "ro");
            });
        }
    }
    let Some(linux) = oci.linux_mut() else {
        return Ok(());
    };
    if !host.cgroup_parent.is_empty() {
        let parent = Path::new(&host.cgroup_parent);
        linux.set_cgroups_path(Some(parent.join(blueprint.id.as_str())));
    }
    let paths = |given: &Option<Vec<String>>| match given {
        Some(paths) => Some(paths.clone()),
        None if host.privileged => Some(Vec::new()),
        None => None,
    };
    if let Some(masked) = paths(&host.masked_paths) {
        linux.set_masked_paths(Some(masked));
    }
    if let Some(readonly) = paths(&host.readonly_paths) {
        linux.set_readonly_paths(Some(readonly));
    }
    set_devices(linux, host)?;
    set_limits(linux, &host.limits)
}

fn share(oci: &mut Spec, host: &HostOptions, joins: &Joins) {
    if host.uts != Share::Own {
        // The hostname belongs to the shared UTS namespace.
        oci.set_hostname(None).set_domainname(None);
    }
    if host.ipc != Share::Own {
        // `/dev/shm` is shared together with the IPC namespace.
        let whose = joins
            .ipc
            .map_or_else(|| SHM.to_owned(), |pid| format!("/proc/{pid}/root{SHM}"));
        let mount = MountBuilder::default()
            .destination(SHM)
            .typ("bind")
            .source(whose)
            .options(["bind", "rw"].map(str::to_owned).to_vec())
            .build()
            .expect("every field is set");
        let mut mounts = oci.mounts().clone().unwrap_or_default();
        mounts.retain(|mount| *mount.destination() != Path::new(SHM));
        mounts.push(mount);
        oci.set_mounts(Some(mounts));
    }
    let Some(linux) = oci.linux_mut() else {
        return;
    };
    let shares = [
        (host.pid, LinuxNamespaceType::Pid, "pid", joins.pid),
        (host.ipc, LinuxNamespaceType::Ipc, "ipc", joins.ipc),
        (host.uts, LinuxNamespaceType::Uts, "uts", joins.uts),
        (host.cgroup, LinuxNamespaceType::Cgroup, "cgroup", None),
    ];
    for (share, kind, name, process) in shares {
        match (share, process) {
            (Share::Own, _) => {}
            (Share::Of(_), Some(process)) => join(linux, kind, name, process),
            (Share::Host | Share::Of(_), _) => leave_out(linux, kind),
        }
    }
}

/// Runs the container in the host's namespace of this kind.
pub(super) fn leave_out(linux: &mut Linux, kind: LinuxNamespaceType) {
    if let Some(namespaces) = linux.namespaces_mut() {
        namespaces.retain(|namespace| namespace.typ() != kind);
    }
}

/// Runs the container in the namespace of another process.
pub(super) fn join(linux: &mut Linux, kind: LinuxNamespaceType, name: &str, process: u32) {
    leave_out(linux, kind);
    let namespace = LinuxNamespaceBuilder::default()
        .typ(kind)
        .path(format!("/proc/{process}/ns/{name}"))
        .build()
        .expect("every field is set");
    let mut namespaces = linux.namespaces().clone().unwrap_or_default();
    namespaces.push(namespace);
    linux.set_namespaces(Some(namespaces));
}

fn edit_mount(oci: &mut Spec, target: &str, edit: impl FnOnce(&mut Vec<String>)) {
    let mut mounts = oci.mounts().clone().unwrap_or_default();
    let found = mounts
        .iter_mut()
        .find(|mount| *mount.destination() == Path::new(target));
    if let Some(mount) = found {
        let mut options = mount.options().clone().unwrap_or_default();
        edit(&mut options);
        mount.set_options(Some(options));
    }
    oci.set_mounts(Some(mounts));
}

fn set_devices(linux: &mut Linux, host: &HostOptions) -> Result<(), SpecError> {
    let mut devices = linux.devices().clone().unwrap_or_default();
    let mut resources = linux.resources().clone().unwrap_or_default();
    let mut rules = resources.devices().clone().unwrap_or_default();
    if host.privileged {
        rules.push(rule('a', None, None, "rwm"));
        devices.extend(all_devices());
    }
    for mapping in &host.devices {
        let found = mapped(mapping)?;
        if found.is_empty() && !host.privileged {
            return Err(SpecError::Device {
                path: mapping.on_host.display().to_string(),
                reason: "not a device node".to_owned(),
            });
        }
        for device in found {
            let (kind, major, minor) = (device.typ(), device.major(), device.minor());
            let kind = if kind == LinuxDeviceType::B { 'b' } else { 'c' };
            rules.push(rule(kind, Some(major), Some(minor), &mapping.access));
            devices.push(device);
        }
    }
    for DeviceAccess {
        kind,
        major,
        minor,
        access,
    } in &host.device_rules
    {
        rules.push(rule(*kind, *major, *minor, access));
    }
    resources.set_devices(Some(rules));
    linux.set_resources(Some(resources));
    linux.set_devices(Some(devices));
    Ok(())
}

/// Returns the mapped device, or all devices below the mapped directory.
fn mapped(mapping: &DeviceMapping) -> Result<Vec<LinuxDevice>, SpecError> {
    let failed = |reason: String| SpecError::Device {
        path: mapping.on_host.display().to_string(),
        reason,
    };
    let path = fs::canonicalize(&mapping.on_host).map_err(|error| failed(error.to_string()))?;
    if path.is_dir() {
        let found = below(&path, &mapping.in_container);
        return found.map_err(|error| failed(error.to_string()));
    }
    let device = device(&path, &mapping.in_container);
    let device = device.map_err(|error| failed(error.to_string()))?;
    let device = device.ok_or_else(|| failed("not a device node".to_owned()))?;
    Ok(vec![device])
}

/// Returns the host devices for a privileged container: all except terminals and those that every container has.
fn all_devices() -> Vec<LinuxDevice> {
    let own = ["pts", "shm", "fd", "mqueue", "console", "core"];
    let mut devices = Vec::new();
    for entry in fs::read_dir("/dev").into_iter().flatten().flatten() {
        let (name, path) = (entry.file_name(), entry.path());
        if own.iter().any(|own| name == **own) || path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            // A device that disappears during the scan is skipped.
            devices.extend(below(&path, &path).unwrap_or_default());
        } else if let Ok(Some(device)) = device(&path, &path) {
            devices.push(device);
        }
    }
    devices
}

fn below(directory: &Path, target: &Path) -> io::Result<Vec<LinuxDevice>> {
    let mut devices = Vec::new();
    let mut open = vec![(directory.to_owned(), target.to_owned())];
    while let Some((directory, target)) = open.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (path, target) = (entry.path(), target.join(entry.file_name()));
            let kind = entry.file_type()?;
            if kind.is_dir() {
                open.push((path, target));
            } else if !kind.is_symlink() {
                devices.extend(device(&path, &target)?);
            }
        }
    }
    Ok(devices)
}

pub(super) fn set_limits(linux: &mut Linux, limits: &HostLimits) -> Result<(), SpecError> {
    if *limits == HostLimits::default() {
        return Ok(());
    }
    let mut resources = linux.resources().clone().unwrap_or_default();
    let mut memory: LinuxMemory = resources.memory().unwrap_or_default();
    if limits.memory_and_swap != 0 {
        memory.set_swap(Some(limits.memory_and_swap));
    }
    if limits.swappiness.is_some() {
        memory.set_swappiness(limits.swappiness);
    }
    if limits.never_oom_killed {
        memory.set_disable_oom_killer(Some(true));
    }
    resources.set_memory(Some(memory));
    let mut cpu: LinuxCpu = resources.cpu().clone().unwrap_or_default();
    if limits.cpu_shares > 0 {
        cpu.set_shares(Some(limits.cpu_shares));
    }
    if limits.cpu_period > 0 {
        cpu.set_period(Some(limits.cpu_period));
    }
    if limits.cpu_quota != 0 {
        cpu.set_quota(Some(limits.cpu_quota));
    }
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    if let Some(cpus) = given(&limits.cpuset_cpus) {
        cpu.set_cpus(Some(cpus));
    }
    if let Some(mems) = given(&limits.cpuset_mems) {
        cpu.set_mems(Some(mems));
    }
    resources.set_cpu(Some(cpu));
    let is_default = limits.blkio_weight == 0 && limits.throttles.is_empty();
    if !is_default || !limits.device_weights.is_empty() {
        let mut io = LinuxBlockIoBuilder::default();
        if limits.blkio_weight > 0 {
            io = io.weight(limits.blkio_weight);
        }
        let of = |kind| throttles(&limits.throttles, kind);
        let io = io
            .weight_device(weights(&limits.device_weights)?)
            .throttle_read_bps_device(of(ThrottleKind::ReadBytes)?)
            .throttle_write_bps_device(of(ThrottleKind::WriteBytes)?)
            .throttle_read_iops_device(of(ThrottleKind::ReadOperations)?)
            .throttle_write_iops_device(of(ThrottleKind::WriteOperations)?);
        resources.set_block_io(Some(io.build().expect("every field is optional")));
    }
    linux.set_resources(Some(resources));
    Ok(())
}

/// Returns the major and minor numbers of the device that a limit applies to.
fn limited(path: &Path) -> Result<(i64, i64), SpecError> {
    let found = fs::metadata(path).map_err(|error| SpecError::Device {
        path: path.display().to_string(),
        reason: error.to_string(),
    })?;
    Ok(numbers(found.rdev()))
}

fn weights(all: &[DeviceWeight]) -> Result<Vec<LinuxWeightDevice>, SpecError> {
    all.iter()
        .map(|DeviceWeight { device, weight }| {
            let (major, minor) = limited(device)?;
            let device = LinuxWeightDeviceBuilder::default()
                .major(major)
                .minor(minor)
                .weight(*weight);
            Ok(device.build().expect("the other field is optional"))
        })
        .collect()
}

fn throttles(all: &[Throttle], kind: ThrottleKind) -> Result<Vec<LinuxThrottleDevice>, SpecError> {
    let of_kind = all.iter().filter(|throttle| throttle.kind == kind);
    of_kind
        .map(|throttle| {
            let (major, minor) = limited(&throttle.device)?;
            let device = LinuxThrottleDeviceBuilder::default()
                .major(major)
                .minor(minor)
                .rate(throttle.rate);
            Ok(device.build().expect("every field is set"))
        })
        .collect()
}
