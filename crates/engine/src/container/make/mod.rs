//! Translates a blueprint and its image into the runtime's create request, with Docker's defaults.

pub(crate) mod capabilities;
pub(crate) mod context;
pub(crate) mod error;
mod host;
mod limits;
mod mounts;
mod names;
mod process;
pub(crate) mod remap;
mod unprivileged;

use std::{collections::HashMap, sync::Arc};

use oci_spec::runtime::{Linux, LinuxNamespaceType, LinuxPidsBuilder, LinuxResources, Spec};
use shoal_runtime::{
    ContainerFile, CreateRequest, EtcFiles, Input, Layer, LogConfig, Rootfs, SeccompFilter,
};
use shoal_types::spec::{ContainerSpec, LogDriver, LogDriverError, LogKeeping, SeccompMode};

use self::capabilities::{Capabilities, capability_mask};
pub use self::{
    context::{ImageDefaults, Joins, NodeContext, NodeFiles, RunContext, SharedFile},
    error::SpecError,
    mounts::propagation,
    names::hostname,
    unprivileged::check_rootless_task,
};
pub(crate) use self::{names::own_names, process::command};
use super::{
    cdi,
    oci::{linux, resources},
    signal,
};
use crate::{
    blueprint::{Blueprint, NetworkMode, Share},
    volumes::Volumes,
};

/// In a private network namespace, any user may bind any port and send pings (moby `daemon/oci_linux.go`).
fn default_sysctls() -> [(&'static str, String); 2] {
    const MAX_GROUP: u64 = 2_147_483_647;

    let mapped = shoal_runtime::is_in_user_namespace().then(shoal_runtime::mapped_groups);
    let (first, last) = mapped.flatten().unwrap_or(0..=MAX_GROUP).into_inner();
    [
        ("net.ipv4.ip_unprivileged_port_start", "0".to_owned()),
        (
            "net.ipv4.ping_group_range",
            format!("{first} {}", last.min(MAX_GROUP)),
        ),
    ]
}

/// Checks everything that does not depend on the image or the node's settings.
pub fn check(blueprint: &Blueprint) -> Result<(), SpecError> {
    let spec = &blueprint.spec;
    if !spec.stop_signal.is_empty() && signal::number(&spec.stop_signal).is_none() {
        let name = spec.stop_signal.clone();
        return Err(SpecError::StopSignal { name });
    }
    let capabilities = process::wanted_capabilities(blueprint)?;
    process::rlimits(spec)?;
    seccomp(blueprint, &capabilities)?;
    blueprint.mounts.iter().try_for_each(mounts::check)?;
    if let Some(log) = &blueprint.log {
        log.keeping()?;
    }
    unprivileged::check(blueprint)
}

/// Checks the containers to join. As in Docker, these errors fail the start and not the creation.
fn check_joins(blueprint: &Blueprint) -> Result<(), SpecError> {
    let host = &blueprint.host;
    if blueprint.network == NetworkMode::Unresolved {
        let name = host.network_owner.clone();
        return Err(SpecError::NetworkOwnerMissing { name });
    }
    match host.ipc {
        Share::Of(id) if host.ipc_is_private => Err(SpecError::IpcNotShareable { id }),
        _ => Ok(()),
    }
}

/// Builds the runtime's create request for a blueprint.
pub fn request(
    blueprint: &Blueprint,
    image: &ImageDefaults,
    node: &NodeContext,
    volumes: &Volumes,
    run: RunContext,
    mut files: Vec<ContainerFile>,
) -> Result<CreateRequest, SpecError> {
    let blueprint = &node.defaults.apply(blueprint, node.runtime.is_none());
    check(blueprint)?;
    check_joins(blueprint)?;
    let spec = &blueprint.spec;
    let hostname = hostname(blueprint, &node.hostname);
    let mut oci = shoal_runtime::default_spec();
    oci.set_hostname(Some(hostname.clone()));
    let capabilities = process::set_process(&mut oci, blueprint, image, &hostname, node)?;
    process::add_variables(&mut oci, &run.variables);
    limits::apply(resources(&mut oci), blueprint);
    host::apply(&mut oci, blueprint, &run.joins)?;
    for mount in &blueprint.mounts {
        let is_recursive = !blueprint.host.writable_submounts.contains(&mount.target);
        mounts::add_mount(&mut oci, mount, is_recursive, volumes);
    }
    let ids = node.defaults.remap_of(blueprint);
    for file in &run.joins.files {
        mounts::add_shared_file(&mut oci, file, blueprint, ids.is_some());
    }
    if ids.is_some() {
        remap::check(blueprint, node.runtime.is_some())?;
        remap::idmap_volumes(&mut oci, blueprint, volumes);
    }
    let mut groups = spec.groups.clone();
    cdi::apply(
        &mut oci,
        &mut groups,
        &blueprint.host.cdi,
        &node.defaults.cdi_dirs,
    )?;
    if let Some(root) = oci.root_mut() {
        root.set_readonly(Some(spec.read_only));
    }
    set_network(&mut oci, blueprint, &run.joins);
    let seccomp = if node.runtime.is_none() {
        seccomp(blueprint, &capabilities)?
    } else {
        for_external_runtime(&mut oci, blueprint, &capabilities)?;
        None
    };
    let user = if spec.user.is_empty() {
        &image.user
    } else {
        &spec.user
    };
    let etc = match run.joins.network {
        Some((_, etc)) => etc,
        None => names::etc(blueprint, &run, node),
    };
    for file in &mut files {
        (file.uid, file.gid) = shoal_runtime::mapped_owner((file.uid, file.gid));
    }
    Ok(CreateRequest {
        id: blueprint.id.to_string(),
        spec: oci,
        rootfs: Rootfs {
            layers_dir: image.layers_dir.clone(),
            lower: image.lower.clone(),
        },
        user: user.clone(),
        groups,
        etc,
        files,
        log: log_config(blueprint.log.as_ref(), &node.log)?,
        seccomp,
        init: spec.init.unwrap_or(false),
        input: input(spec, blueprint.host.stdin_once),
        runtime: node.runtime.clone(),
        remap: ids.cloned(),
        layer: if blueprint.keeps_layer {
            Layer::Kept
        } else {
            Layer::Volatile
        },
    })
}

/// The limits to apply to a running container after an update.
pub fn resources_of(blueprint: &Blueprint) -> Result<LinuxResources, SpecError> {
    unprivileged::check(blueprint)?;

    let mut resources = Linux::default().resources().clone().unwrap_or_default();
    limits::apply(&mut resources, blueprint);
    host::set_limits(&mut resources, &blueprint.host.limits)?;
    if blueprint.limits.pids == 0 {
        // An absent limit would leave the current one in place.
        resources.set_pids(LinuxPidsBuilder::default().limit(-1).build().ok());
    }
    Ok(resources)
}

/// Returns the container's `/etc` files, for containers that share its network namespace.
pub fn etc_of(blueprint: &Blueprint, run: &RunContext, node: &NodeContext) -> EtcFiles {
    names::etc(&node.defaults.apply(blueprint, false), run, node)
}

fn input(spec: &ContainerSpec, once: bool) -> Input {
    match (spec.open_stdin, once) {
        (false, _) => Input::Nothing,
        (true, false) => Input::Open,
        (true, true) => Input::Once,
    }
}

fn set_network(oci: &mut Spec, blueprint: &Blueprint, joins: &Joins) {
    let linux = linux(oci);
    let mut sysctls: HashMap<String, String> = blueprint.spec.sysctls.clone().into_iter().collect();
    if matches!(blueprint.network, NetworkMode::Own | NetworkMode::None) {
        for (key, value) in default_sysctls() {
            sysctls.entry(key.to_owned()).or_insert(value);
        }
    }
    linux.set_sysctl(Some(sysctls));
    let network = LinuxNamespaceType::Network;
    match (&blueprint.network, &joins.network) {
        (NetworkMode::Host, _) => host::leave_out(linux, network),
        (_, Some((pid, _))) => host::join(linux, network, "net", *pid),
        _ => {}
    }
}

fn seccomp(
    blueprint: &Blueprint,
    capabilities: &Capabilities,
) -> Result<Option<Arc<SeccompFilter>>, SpecError> {
    let mask = capability_mask(capabilities);
    Ok(match &blueprint.spec.privileges.seccomp {
        SeccompMode::Unconfined => None,
        SeccompMode::Default if blueprint.host.privileged => None,
        SeccompMode::Default => Some(shoal_runtime::default_seccomp(mask)),
        SeccompMode::Custom(profile) => {
            let profile = std::str::from_utf8(profile).map_err(invalid_seccomp)?;
            let filter = shoal_runtime::docker_profile(profile, mask).map_err(invalid_seccomp)?;
            Some(Arc::new(filter))
        }
    })
}

/// Prepares the spec for another OCI runtime, which takes the seccomp profile by system call name, and the annotations.
fn for_external_runtime(
    oci: &mut Spec,
    blueprint: &Blueprint,
    capabilities: &Capabilities,
) -> Result<(), SpecError> {
    let mask = capability_mask(capabilities);
    let section = match &blueprint.spec.privileges.seccomp {
        SeccompMode::Unconfined => None,
        SeccompMode::Default if blueprint.host.privileged => None,
        SeccompMode::Default => Some(shoal_runtime::section_of_default(mask)),
        SeccompMode::Custom(profile) => {
            let profile = String::from_utf8_lossy(profile);
            let section = shoal_runtime::section_of_profile(&profile, mask);
            Some(section.map_err(invalid_seccomp)?)
        }
    };
    linux(oci).set_seccomp(section);
    let annotations = blueprint.host.annotations.clone();
    oci.set_annotations(Some(annotations.into_iter().collect()));
    Ok(())
}

fn invalid_seccomp(error: impl ToString) -> SpecError {
    SpecError::Seccomp(error.to_string())
}

fn log_config(driver: Option<&LogDriver>, own: &LogDriver) -> Result<LogConfig, LogDriverError> {
    let default = LogConfig::default();
    Ok(match LogDriver::on(driver, own).keeping()? {
        LogKeeping::Nothing => LogConfig {
            discard: true,
            ..default
        },
        LogKeeping::Files {
            max_size,
            max_files,
        } => LogConfig {
            max_size,
            max_files: max_files.unwrap_or(default.max_files),
            ..default
        },
    })
}

#[cfg(test)]
pub(super) mod tests;
