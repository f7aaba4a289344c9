//! Applies the flags of `service update` that change the container spec.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{ContainerSpec, Map, Mount, Ulimit},
};
use shoal_project::model;

use crate::{
    error::{CliError, Result},
    opts::{
        assign,
        list::{self, key},
    },
    service::{
        args::{CredentialSpec, UpdateArgs},
        lookup, spec,
    },
};

pub(super) async fn apply(
    api: &Client,
    container: &mut ContainerSpec,
    args: &UpdateArgs,
) -> Result {
    let common = &args.common;
    assign(&mut container.image, args.image.as_ref());
    assign(&mut container.args, args.args.clone().map(|words| words.0));
    edit_map(
        &mut container.labels,
        &args.container_label_rm,
        &args.container_label_add,
    );
    edit_map(&mut container.sysctls, &args.sysctl_rm, &args.sysctl_add);
    if !args.group_rm.is_empty() || !args.group_add.is_empty() {
        edit_sorted(&mut container.groups, &args.group_rm, &args.group_add);
    }
    environment(&mut container.env, args);
    mounts(&mut container.mounts, args)?;
    ulimits(&mut container.ulimits, args);
    dns(container, args);
    hosts(container, args);
    let has_health = common.health_cmd.is_some() || common.health_retries.is_some();
    spec::apply_health(container, common, has_health)?;
    capabilities(container, &common.cap_add, &common.cap_drop);
    files(api, container, args).await
}

/// Removes keys, then adds `KEY=VALUE` entries.
pub(super) fn edit_map(map: &mut Map, remove: &[String], add: &[String]) {
    for entry in remove {
        map.remove(key(entry));
    }
    map.extend(list::pairs(add));
}

/// Adds items, then removes items, then sorts.
pub(super) fn edit_sorted(items: &mut Vec<String>, remove: &[String], add: &[String]) {
    items.extend_from_slice(add);
    items.retain(|item| !remove.contains(item));
    items.sort();
}

fn environment(env: &mut Vec<String>, args: &UpdateArgs) {
    env.retain(|variable| !args.env_rm.iter().any(|name| name == key(variable)));
    for variable in &args.env_add {
        match env.iter_mut().find(|other| key(other) == key(variable)) {
            Some(other) => other.clone_from(variable),
            None => env.push(variable.clone()),
        }
    }
}

fn mounts(mounts: &mut Vec<Mount>, args: &UpdateArgs) -> Result {
    // A new order would replace the tasks.
    if args.mount_add.is_empty() && args.mount_rm.is_empty() {
        return Ok(());
    }

    let mut by_target = BTreeMap::new();
    for mount in &args.mount_add {
        if by_target
            .insert(mount.0.target.clone(), mount.0.clone())
            .is_some()
        {
            return Err(CliError::message("duplicate mount target"));
        }
    }
    for mount in mounts.drain(..) {
        by_target.entry(mount.target.clone()).or_insert(mount);
    }
    mounts.extend(
        by_target
            .into_values()
            .filter(|mount| !args.mount_rm.contains(&mount.target)),
    );
    // Sorted by source, then by target.
    mounts.sort_by(|a, b| a.source.cmp(&b.source));
    Ok(())
}

fn ulimits(limits: &mut Vec<Ulimit>, args: &UpdateArgs) {
    if args.ulimit_add.is_empty() && args.ulimit_rm.is_empty() {
        return;
    }

    limits.retain(|limit| !args.ulimit_rm.iter().any(|entry| key(entry) == limit.name));
    let all = limits
        .drain(..)
        .chain(args.ulimit_add.iter().map(crate::opts::Ulimit::to_wire));
    let by_name: BTreeMap<_, _> = all.map(|limit| (limit.name.clone(), limit)).collect();
    limits.extend(by_name.into_values());
}

fn dns(container: &mut ContainerSpec, args: &UpdateArgs) {
    let edits = [
        (&args.dns_rm, &args.dns_add),
        (&args.dns_search_rm, &args.dns_search_add),
        (&args.dns_option_rm, &args.dns_option_add),
    ];
    if edits
        .iter()
        .all(|(remove, add)| remove.is_empty() && add.is_empty())
    {
        return;
    }
    // Docker sorts all three lists as soon as one of them changes.
    let config = container.dns_config.get_or_insert_default();
    let lists = [
        &mut config.nameservers,
        &mut config.search,
        &mut config.options,
    ];
    for (items, (remove, add)) in lists.into_iter().zip(edits) {
        edit_sorted(items, remove, add);
        items.dedup();
    }
}

/// A line of `/etc/hosts` can have several names. Removing one name keeps the others.
fn hosts(container: &mut ContainerSpec, args: &UpdateArgs) {
    if args.host_add.is_empty() && args.host_rm.is_empty() {
        return;
    }
    let mut hosts: Vec<String> = Vec::new();
    for line in &container.hosts {
        let mut words = line.split_whitespace();
        let Some(ip) = words.next() else {
            continue;
        };
        let removed = |name: &str| {
            args.host_rm.iter().any(|remove| {
                let (host, address) = remove.split_once(':').unwrap_or((remove, ""));
                host == name && (address.is_empty() || address == ip)
            })
        };
        let names: Vec<&str> = words.filter(|name| !removed(name)).collect();
        if !names.is_empty() {
            hosts.push(format!("{ip} {}", names.join(" ")));
        }
    }
    hosts.extend(model::spec::hosts_lines(&args.host_add));
    let mut seen = BTreeSet::new();
    hosts.retain(|line| seen.insert(line.clone()));
    container.hosts = hosts;
}

/// Adding a dropped capability only cancels the drop, and vice versa. If both are given, adding wins. `RESET` clears a list.
fn capabilities(container: &mut ContainerSpec, add: &[String], drop: &[String]) {
    if add.is_empty() && drop.is_empty() {
        return;
    }
    let set = |texts: &[String]| -> BTreeSet<String> {
        texts
            .iter()
            .map(|text| model::spec::capability(text))
            .collect()
    };
    let mut added = set(&container.capability_add);
    let mut dropped = set(&container.capability_drop);
    let (mut add, mut drop) = (set(add), set(drop));
    if add.remove("RESET") {
        added.clear();
    }
    if drop.remove("RESET") {
        dropped.clear();
    }
    for capability in drop.difference(&add) {
        if !added.remove(capability) {
            dropped.insert(capability.clone());
        }
    }
    for capability in add {
        if !dropped.remove(&capability) {
            added.insert(capability);
        }
    }
    container.capability_add = Vec::from_iter(model::spec::collapse_all(added));
    container.capability_drop = Vec::from_iter(model::spec::collapse_all(dropped));
}

/// Updates the secrets, the configs and the credential spec.
async fn files(api: &Client, container: &mut ContainerSpec, args: &UpdateArgs) -> Result {
    container
        .secrets
        .retain(|secret| !args.secret_rm.contains(&secret.secret_name));
    container
        .secrets
        .extend(lookup::references(api, DataKind::Secret, &args.secret_add).await?);

    let flag = args.common.credential_spec.as_ref();
    let current = container
        .privileges
        .as_ref()
        .and_then(|privileges| privileges.credential_spec.as_ref());
    container.configs.retain(|config| match flag {
        _ if config.runtime.is_none() => !args.config_rm.contains(&config.config_name),
        // A runtime config is only kept while the credential spec uses it.
        None => current.is_some_and(|current| current.config == config.config_id),
        Some(flag) => matches!(flag, CredentialSpec::Config(name) if *name == config.config_name),
    });
    container
        .configs
        .extend(lookup::references(api, DataKind::Config, &args.config_add).await?);
    lookup::set_credential_spec(api, container, flag).await
}
