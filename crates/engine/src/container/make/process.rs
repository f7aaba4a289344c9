//! Translates a container's command, environment, capabilities and resource limits into the OCI spec.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use oci_spec::runtime::{BoxBuilder, PosixRlimit, PosixRlimitBuilder, Spec};
use shoal_types::spec::{ContainerSpec, Ulimit};

use super::{
    capabilities::{Capabilities, all_capabilities, capability_set, is_in},
    context::{ImageDefaults, NodeContext},
    error::SpecError,
};
use crate::blueprint::Blueprint;

pub(super) fn set_process(
    oci: &mut Spec,
    blueprint: &Blueprint,
    image: &ImageDefaults,
    hostname: &str,
    around: &NodeContext,
) -> Result<Capabilities, SpecError> {
    let spec = &blueprint.spec;
    let args = command(spec.command.as_slice(), spec.args.as_slice(), image)?;
    let env = environment(blueprint, image, hostname, &around.hostname);
    let mut wanted = wanted_capabilities(blueprint)?;
    let names = &spec.cap_add;
    if blueprint.host.privileged || names.iter().any(|name| name.eq_ignore_ascii_case("all")) {
        // The node itself may lack some capabilities.
        let given = around.capabilities;
        wanted.retain(|capability| given.is_none_or(|given| is_in(*capability, given)));
    }
    let process = oci.process_mut().get_or_insert_default();
    process.set_args(Some(args));
    let env = env.into_iter().map(|(key, value)| format!("{key}={value}"));
    process.set_env(Some(env.collect()));
    let dir = if spec.dir.is_empty() {
        &image.dir
    } else {
        &spec.dir
    };
    process.set_cwd(PathBuf::from(if dir.is_empty() { "/" } else { dir }));
    process.set_terminal(Some(spec.tty));
    if let Some([rows, columns]) = blueprint.host.console_size.filter(|_| spec.tty) {
        let size = BoxBuilder::default().height(rows).width(columns);
        process.set_console_size(size.build().ok());
    }
    process.set_no_new_privileges(Some(spec.privileges.no_new_privileges));
    process.set_oom_score_adj(Some(spec.oom_score_adj));
    process.set_apparmor_profile(around.apparmor.clone());
    if !spec.ulimits.is_empty() {
        process.set_rlimits(Some(rlimits(spec)?));
    }
    let mut sets = process.capabilities().clone().unwrap_or_default();
    sets.set_bounding(Some(wanted.clone()));
    sets.set_permitted(Some(wanted.clone()));
    sets.set_effective(Some(wanted.clone()));
    process.set_capabilities(Some(sets));
    Ok(wanted)
}

/// Merges the image's environment with the container's, which takes precedence.
fn environment(
    blueprint: &Blueprint,
    image: &ImageDefaults,
    hostname: &str,
    node: &str,
) -> BTreeMap<String, String> {
    let spec = &blueprint.spec;
    let mut env: BTreeMap<String, String> = BTreeMap::new();
    let defaults = [
        "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".to_owned(),
        format!("HOSTNAME={hostname}"),
    ];
    let terminal = spec.tty.then(|| "TERM=xterm".to_owned());
    for variable in defaults.iter().chain(&terminal).chain(&image.env) {
        let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
        env.insert(key.to_owned(), value.to_owned());
    }
    // Variables that Docker does not set are added only if the image asks for them, as `shoal/hello` does.
    let own = [
        ("SHOAL_TASK_NAME", blueprint.name.as_str()),
        ("SHOAL_NODE_HOSTNAME", node),
    ];
    for (key, value) in own {
        let known = env.entry(key.to_owned());
        known.and_modify(|now| value.clone_into(now));
    }
    for variable in &spec.env {
        match variable.split_once('=') {
            Some((key, value)) => env.insert(key.to_owned(), value.to_owned()),
            // As in Docker, a name without a value removes the image's variable.
            None => env.remove(variable),
        };
    }
    env
}

/// Adds variables that the container does not have.
pub(super) fn add_variables(oci: &mut Spec, variables: &[String]) {
    let process = oci.process_mut().get_or_insert_default();
    let env = process.env_mut().get_or_insert_default();
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let known: BTreeSet<String> = env.iter().map(|entry| name(entry)).collect();
    let others = variables
        .iter()
        .filter(|entry| !known.contains(&name(entry)));
    env.extend(others.cloned());
}

/// The capabilities of the container. A privileged container has all of them, whatever it drops.
pub(super) fn wanted_capabilities(blueprint: &Blueprint) -> Result<Capabilities, SpecError> {
    let spec = &blueprint.spec;
    let defaults = default_capabilities(&shoal_runtime::default_spec());
    let set = capability_set(&defaults, &spec.cap_add, &spec.cap_drop)?;
    Ok(if blueprint.host.privileged {
        all_capabilities().collect()
    } else {
        set
    })
}

pub(super) fn rlimits(spec: &ContainerSpec) -> Result<Vec<PosixRlimit>, SpecError> {
    spec.ulimits.iter().map(rlimit).collect()
}

/// Docker's rules: a command replaces the entrypoint and drops the image's cmd; args replace the cmd.
pub(crate) fn command(
    command: &[String],
    args: &[String],
    image: &ImageDefaults,
) -> Result<Vec<String>, SpecError> {
    let (first, rest) = match (command.is_empty(), args.is_empty()) {
        (false, _) => (command, args),
        (true, false) => (image.entrypoint.as_slice(), args),
        (true, true) => (image.entrypoint.as_slice(), image.cmd.as_slice()),
    };
    let all: Vec<String> = first.iter().chain(rest).cloned().collect();
    if all.is_empty() {
        Err(SpecError::NoCommand)
    } else {
        Ok(all)
    }
}

fn rlimit(ulimit: &Ulimit) -> Result<PosixRlimit, SpecError> {
    let unknown = || SpecError::Ulimit {
        name: ulimit.name.clone(),
    };
    let name = format!("\"RLIMIT_{}\"", ulimit.name.to_ascii_uppercase());
    let kind = serde_json::from_str(&name).map_err(|_| unknown())?;
    // -1 means unlimited, which the kernel represents as the largest number.
    let value = |limit: i64| u64::try_from(limit).unwrap_or(u64::MAX);
    PosixRlimitBuilder::default()
        .typ::<oci_spec::runtime::PosixRlimitType>(kind)
        .soft(value(ulimit.soft))
        .hard(value(ulimit.hard))
        .build()
        .map_err(|_| unknown())
}

/// Returns the default capabilities of a container.
fn default_capabilities(oci: &Spec) -> Capabilities {
    let process = oci.process().as_ref();
    let sets = process.and_then(|process| process.capabilities().clone());
    sets.and_then(|sets| sets.bounding().clone())
        .unwrap_or_default()
}
