//! The merge rules in which Compose differs from `docker stack`.

use std::{
    collections::BTreeMap,
    mem::take,
    path::{Path, PathBuf},
};

use super::{
    field::Field,
    model::{FileObject, Project, Service},
    service_parts::{FileUse, Mount},
};

/// Adjusts both projects, so that merging `over` into `base` gives the same result as in Compose.
pub(super) fn prepare_project(base: &mut Project, over: &mut Project) {
    for (name, service) in &mut over.services.0 {
        if let Some(base) = base.services.0.get_mut(name) {
            prepare(base, service);
        }
    }

    // Compose refuses an object with two sources, so there the later source replaces the earlier.
    let replace_source = |base: &mut FileObject, over: &FileObject| {
        if !over.file.is_empty() || !over.environment.is_empty() || over.content.is_some() {
            (
                base.file,
                base.environment,
                base.value,
                base.content,
                base.external,
            ) = Default::default();
        }
    };
    inherit(&mut base.secrets, &mut over.secrets, replace_source);
    inherit(&mut base.configs, &mut over.configs, replace_source);
    inherit(&mut base.volumes, &mut over.volumes, |base, over| {
        base.external.external &= over.driver.is_empty() && over.driver_opts.is_empty();
    });
    inherit(&mut base.networks, &mut over.networks, |base, over| {
        let pools = &mut base.ipam.config;
        pools.retain(|old| over.ipam.config.iter().all(|new| new.subnet != old.subnet));
    });
}

/// Gives each object of `over` the keys of its earlier definition, which `docker stack` would drop.
fn inherit<T: Field>(
    base: &mut BTreeMap<String, T>,
    over: &mut BTreeMap<String, T>,
    adjust: impl Fn(&mut T, &T),
) {
    for (name, own) in over {
        if let Some(mut whole) = base.remove(name) {
            adjust(&mut whole, own);
            whole.merge(take(own));
            *own = whole;
        }
    }
}

/// Adjusts both services, so that merging `over` into `base` gives the same result as in Compose.
pub(super) fn prepare(base: &mut Service, over: &mut Service) {
    over.networks.inherit(&mut base.networks);
    inherit_files(&mut base.secrets.0, &mut over.secrets.0, "/run/secrets");
    inherit_files(&mut base.configs.0, &mut over.configs.0, "/");
    remove_replaced(&mut base.devices.0, &over.devices.0, device_target);
    remove_replaced(&mut base.tmpfs, &over.tmpfs, first_part);

    // A repeated file keeps its first place, and so its precedence.
    for (base, over) in [
        (&base.env_file, &mut over.env_file),
        (&base.label_file, &mut over.label_file),
    ] {
        over.retain(|new| base.iter().all(|old| old.path != new.path));
    }
    base.environment.forget_unset(&over.environment);
    base.build.0.args.forget_unset(&over.build.0.args);
    // The short form of a dependency has the default condition, not the inherited one.
    let is_short = |name: &String| {
        over.depends_on
            .0
            .get(name)
            .is_some_and(|own| own.condition.is_empty())
    };
    base.depends_on.0.retain(|name, _| !is_short(name));
    let target = |mount: &Mount| PathBuf::from(&mount.target);
    base.volumes.0.retain(|old| {
        over.volumes
            .0
            .iter()
            .all(|new| new.target == old.target || target(new) != target(old))
    });
}

/// Moves the secrets or configs of `base` to `over`, except those whose target it already has.
fn inherit_files(base: &mut Vec<FileUse>, over: &mut Vec<FileUse>, directory: &str) {
    if base.is_empty() {
        return;
    }

    let target = |file: &FileUse| Path::new(directory).join(file.target());
    let replaced: Vec<_> = over.iter().map(target).collect();
    base.retain(|file| !replaced.contains(&target(file)));
    over.append(base);

    // Deployed services have this order, and another one would replace their tasks.
    over.sort_by(|a, b| a.source.cmp(&b.source));
}

fn remove_replaced(base: &mut Vec<String>, over: &[String], target: fn(&str) -> &str) {
    base.retain(|old| over.iter().all(|new| target(new) != target(old)));
}

/// Returns the container path of `SOURCE[:TARGET][:PERMISSIONS]`.
fn device_target(device: &str) -> &str {
    let target = device
        .split(':')
        .nth(1)
        .filter(|part| part.starts_with('/'));
    target.unwrap_or_else(|| first_part(device))
}

fn first_part(text: &str) -> &str {
    text.split_once(':').map_or(text, |(first, _)| first)
}
