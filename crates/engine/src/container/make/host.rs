//! Namespaces that a container shares with the host or another container, and its access to host devices.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use oci_spec::runtime::{
    Linux, LinuxBlockIoBuilder, LinuxDevice, LinuxDeviceType, LinuxNamespaceBuilder,
    LinuxNamespaceType, LinuxResources, LinuxThrottleDevice, LinuxThrottleDeviceBuilder,
    LinuxWeightDevice, LinuxWeightDeviceBuilder, Spec,
};

use super::{context::Joins, error::SpecError};
use crate::{
    blueprint::{
        Blueprint, DeviceMapping, DeviceWeight, HostLimits, HostOptions, Share, Throttle,
        ThrottleKind,
    },
    container::oci::{allow, device, linux, numbers, replace_mount, resources},
};

const SHM: &str = "/dev/shm";
const NOT_A_DEVICE: &str = "not a device node";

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
        edit_mount(oci, Path::new(SHM), |options| {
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
            edit_mount(oci, Path::new(target), |options| {
                options.retain(|option| option != "ro");
            });
        }
    }
    let linux = linux(oci);
    if !host.cgroup_parent.is_empty() {
        let parent = Path::new(&host.cgroup_parent);
        linux.set_cgroups_path(Some(parent.join(blueprint.id.as_str())));
    }
    // A privileged container has no masked or read-only paths by default.
    let paths =
        |given: &Option<Vec<String>>| given.clone().or_else(|| host.privileged.then(Vec::new));
    if let Some(masked) = paths(&host.masked_paths) {
        linux.set_masked_paths(Some(masked));
    }
    if let Some(readonly) = paths(&host.readonly_paths) {
        linux.set_readonly_paths(Some(readonly));
    }
    set_devices(oci, host)?;
    set_limits(resources(oci), &host.limits)
}

fn share(oci: &mut Spec, host: &HostOptions, joins: &Joins) {
    if host.uts != Share::Own {
        // The hostname belongs to the shared UTS namespace.
        oci.set_hostname(None).set_domainname(None);
    }
    if host.ipc != Share::Own {
        // `/dev/shm` is shared together with the IPC namespace.
        let source = joins
            .ipc
            .map_or_else(|| SHM.to_owned(), |pid| format!("/proc/{pid}/root{SHM}"));
        let options = ["bind", "rw"].map(str::to_owned).to_vec();
        replace_mount(oci, Path::new(SHM), "bind", Path::new(&source), options);
    }
    let linux = linux(oci);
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
    let namespaces = linux.namespaces_mut().get_or_insert_default();
    namespaces.push(namespace);
}

pub(super) fn edit_mount(oci: &mut Spec, target: &Path, edit: impl FnOnce(&mut Vec<String>)) {
    let mut mounts = oci.mounts_mut().iter_mut().flatten();
    if let Some(mount) = mounts.find(|mount| mount.destination() == target) {
        edit(mount.options_mut().get_or_insert_default());
    }
}

fn set_devices(oci: &mut Spec, host: &HostOptions) -> Result<(), SpecError> {
    let mut devices = Vec::new();
    if host.privileged {
        allow(oci, LinuxDeviceType::A, None, None, "rwm");
        devices.extend(all_devices());
    }
    for mapping in &host.devices {
        let found = mapped(mapping).map_err(|error| device_error(&mapping.on_host, error))?;
        if found.is_empty() && !host.privileged {
            return Err(device_error(&mapping.on_host, NOT_A_DEVICE));
        }
        for device in found {
            let (major, minor) = (Some(device.major()), Some(device.minor()));
            allow(oci, device.typ(), major, minor, &mapping.access);
            devices.push(device);
        }
    }
    for rule in &host.device_rules {
        let kind = match rule.kind {
            'b' => LinuxDeviceType::B,
            'c' => LinuxDeviceType::C,
            _ => LinuxDeviceType::A,
        };
        allow(oci, kind, rule.major, rule.minor, &rule.access);
    }
    let all = linux(oci).devices_mut().get_or_insert_default();
    all.extend(devices);
    Ok(())
}

fn device_error(path: &Path, reason: impl ToString) -> SpecError {
    let (path, reason) = (path.display().to_string(), reason.to_string());
    SpecError::Device { path, reason }
}

/// Returns the mapped device, or all devices below the mapped directory.
fn mapped(mapping: &DeviceMapping) -> io::Result<Vec<LinuxDevice>> {
    let path = fs::canonicalize(&mapping.on_host)?;
    if path.is_dir() {
        return below(&path, &mapping.in_container);
    }
    let device = device(&path, &mapping.in_container)?;
    Ok(vec![device.ok_or_else(|| io::Error::other(NOT_A_DEVICE))?])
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

pub(super) fn set_limits(
    resources: &mut LinuxResources,
    limits: &HostLimits,
) -> Result<(), SpecError> {
    if *limits == HostLimits::default() {
        return Ok(());
    }
    let memory = resources.memory_mut().get_or_insert_default();
    if limits.memory_and_swap != 0 {
        memory.set_swap(Some(limits.memory_and_swap));
    }
    if limits.swappiness.is_some() {
        memory.set_swappiness(limits.swappiness);
    }
    if limits.never_oom_killed {
        memory.set_disable_oom_killer(Some(true));
    }
    let cpu = resources.cpu_mut().get_or_insert_default();
    if limits.cpu_shares > 0 {
        cpu.set_shares(Some(limits.cpu_shares));
    }
    if limits.cpu_period > 0 {
        cpu.set_period(Some(limits.cpu_period));
    }
    if limits.cpu_quota != 0 {
        cpu.set_quota(Some(limits.cpu_quota));
    }
    if !limits.cpuset_cpus.is_empty() {
        cpu.set_cpus(Some(limits.cpuset_cpus.clone()));
    }
    if !limits.cpuset_mems.is_empty() {
        cpu.set_mems(Some(limits.cpuset_mems.clone()));
    }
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
    Ok(())
}

/// Returns the major and minor numbers of the device that a limit applies to.
fn limited(path: &Path) -> Result<(i64, i64), SpecError> {
    let found = fs::metadata(path).map_err(|error| device_error(path, error))?;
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
