//! Finds the Swarm nodes that have a service's data. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api_types::wire::{Mount, ServiceSpec};
use shoal_project::model::spec;

use crate::{
    json::text,
    migrate::{
        nodes::hostname,
        plan::Project,
        protocol::{Survey, below, fields, is_active, is_set, is_system, items},
        storage::{Storage, is_anonymous},
    },
};

/// Rewrites the mounts of the service with this `id`, and plans their copies.
pub(super) fn rewrite(
    project: &mut Project,
    storage: &mut Storage<'_>,
    id: &str,
    spec: &mut ServiceSpec,
    tasks: &[&Value],
) {
    let (survey, name) = (storage.survey, spec.name.clone());
    let mut active: Vec<&Value> = tasks
        .iter()
        .copied()
        .filter(|task| is_active(task))
        .collect();
    active.sort_by_key(|task| task["Slot"].as_u64());
    // Without a running task, any node of an earlier one may have the newest data.
    let relevant = if active.is_empty() {
        tasks
    } else {
        &active[..]
    };
    let has_task = |node: &str| relevant.iter().any(|task| task["NodeID"] == node);
    let used: Vec<&Survey> = survey
        .hosts()
        .filter(|host| has_task(host.node_id()))
        .collect();
    let unseen = survey.nodes.iter().filter(|node| {
        has_task(text(node, "/ID")) && used.iter().all(|host| node["ID"] != host.node_id())
    });
    let unseen = unseen.map(hostname).collect::<Vec<_>>().join(", ");

    anonymous(storage, id, spec, &unseen);
    for container in survey.hosts().flat_map(|host| host.tasks_of(id)) {
        crate::migrate::losses::of_task(storage, &name, container);
        storage.changes(&name, &without_configs(container, spec));
    }

    let (mut copied, replicas) = (Vec::new(), spec.mode.replicas());
    for mount in spec
        .container_mut()
        .mounts
        .iter_mut()
        .filter(|mount| !mount.source.is_empty())
    {
        let source = mount.source.clone();
        let driver = mount
            .volume_options
            .as_ref()
            .and_then(|options| options.driver_config.clone());
        let is_shared = |kind: &String| matches!(kind.as_str(), "nfs" | "nfs4" | "cifs");
        if let Some(driver) = driver.filter(|driver| {
            driver.options.get("type").is_some_and(is_shared)
                && survey
                    .hosts()
                    .filter_map(|host| host.volume(&source))
                    .all(|volume| is_set(&volume["Options"]))
        }) {
            storage.external(&source, &driver);
        } else if !unseen.is_empty() && !is_system(&source) {
            storage.refuse(
                &source,
                &format!("has data on other Swarm nodes ({unseen}), which are left out"),
            );
        } else if mount.kind != "bind" && source.contains("{{") {
            let running = survey.hosts().flat_map(|host| host.tasks_of(id)).count();
            if Some(running as u64) < replicas {
                storage.refuse(&source, "also belongs to a replica that is not running");
            }
            copied.extend(per_slot(storage, mount, id, &name));
        } else {
            let hosts = holders(storage, &source, &used, active.is_empty());
            copied.extend(copy(storage, &project.entry.project, mount, &hosts));
        }
    }

    if !active.is_empty()
        && spec::mounts(spec)
            .iter()
            .any(|mount| !mount.source.is_empty() && !is_system(&mount.source))
    {
        let nodes = active.iter().map(|task| text(task, "/NodeID").to_owned());
        project
            .entry
            .task_nodes
            .insert(id.to_owned(), nodes.collect());
    }
    project.copied.insert(name, copied);
}

/// Docker lists the mount points of configs among a container's changes.
fn without_configs(container: &Value, spec: &ServiceSpec) -> Value {
    let configs = spec
        .task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.configs);
    let targets: Vec<_> = configs
        .map(|file| format!("/{}", file.target().trim_start_matches('/')))
        .collect();
    let mut container = container.clone();
    if let Some(changes) = container["Changes"].as_array_mut() {
        changes.retain(|change| {
            targets
                .iter()
                .all(|target| below(target, text(change, "/Path")).is_none())
        });
    }
    container
}

/// Returns the hosts whose volume or path `source` the service needs. Its tasks have `used` some.
fn holders<'a>(
    storage: &mut Storage<'a>,
    source: &str,
    used: &[&'a Survey],
    is_idle: bool,
) -> Vec<&'a Survey> {
    let survey = storage.survey;
    let mut hosts = if used.is_empty() {
        survey.hosts().collect()
    } else {
        used.to_vec()
    };
    hosts.retain(|host| !storage.is_left(&format!("{}:{source}", host.hostname())));
    if !is_idle {
        return hosts;
    }

    hosts.sort_by_key(|host| std::cmp::Reverse(host.size_of(source)));
    let filled: Vec<&str> = hosts
        .iter()
        .filter(|host| host.size_of(source) > Some(0))
        .map(|host| host.hostname())
        .collect();
    if filled.len() > 1 && !storage.is_left(source) {
        storage.problems.insert(format!("{source} has data on {}, and no running task shows which is current. Pass --leave NODE:{source} for all but one", filled.join(" and ")));
    }
    hosts.truncate(1);
    hosts
}

/// Returns the rewritten mount with each host from which it is copied.
fn copy<'a>(
    storage: &mut Storage<'a>,
    stack: &str,
    mount: &mut Mount,
    hosts: &[&'a Survey],
) -> Vec<(Mount, String)> {
    let (original, mut copied) = (mount.clone(), Vec::new());
    for (index, &host) in hosts.iter().enumerate() {
        let mut own = original.clone();
        let is_copied = storage.on(host, |storage| {
            if own.kind == "bind" {
                storage.bind(stack, &mut own)
            } else {
                storage.volume(&mut own)
            }
        });
        if index > 0 && own != *mount {
            storage.refuse(
                &original.source,
                "has another type or other options on some Swarm nodes",
            );
        }
        copied.extend(is_copied.then(|| (own.clone(), host.node_id().to_owned())));
        *mount = own;
    }
    copied
}

/// Refuses anonymous volumes that may have files. `others` names the left nodes with tasks.
fn anonymous(storage: &mut Storage<'_>, id: &str, spec: &ServiceSpec, others: &str) {
    const WHY: &str = "is an anonymous volume, which Swarm DELETES when its task is stopped";
    let (survey, name) = (storage.survey, &spec.name);
    let mounted = survey.hosts().flat_map(|host| {
        let mounts = host
            .tasks_of(id)
            .into_iter()
            .flat_map(|container| items(&container["Mounts"]));
        mounts.map(move |mount| (host, mount))
    });
    for (host, mount) in mounted.filter(|(_, mount)| is_anonymous(text(mount, "/Name"))) {
        let volume = format!("{name}:{}", text(mount, "/Destination"));
        let facts = host.paths.get(text(mount, "/Source"));
        if facts.is_some_and(|facts| facts.bytes > 0) {
            storage.refuse(&volume, WHY);
        }
        storage.omitted.insert(format!("{volume} {WHY}"));
    }
    if others.is_empty() {
        return;
    }

    storage
        .omitted
        .insert(format!("{name}: files outside its volumes on {others}"));
    let Some(image) = survey.images.get(spec.image()) else {
        let why = format!(
            "may have anonymous volumes, which Swarm would DELETE. To let the plan check, run on the host: docker pull {}",
            spec.image()
        );
        return storage.refuse(name, &why);
    };
    let declared = fields(&image["Config"]["Volumes"]);
    let mut targets: BTreeSet<&str> = declared
        .map(|(path, _)| path.trim_end_matches('/'))
        .collect();
    for mount in spec::mounts(spec) {
        let target = mount.target.trim_end_matches('/');
        if mount.kind == "volume" && mount.source.is_empty() {
            targets.insert(target);
        } else {
            targets.remove(target);
        }
    }
    for target in targets {
        storage.refuse(&format!("{name}:{target}"), WHY);
    }
}

/// Plans the copies of the replicas' volumes, if the cluster's tasks will derive the same names.
fn per_slot(
    storage: &mut Storage<'_>,
    mount: &Mount,
    id: &str,
    service: &str,
) -> Vec<(Mount, String)> {
    let (survey, mut names) = (storage.survey, BTreeMap::<&str, Vec<&Survey>>::new());
    for host in survey.hosts() {
        let mounted = host
            .tasks_of(id)
            .into_iter()
            .flat_map(|container| items(&container["Mounts"]));
        for found in mounted.filter(|found| found["Destination"] == mount.target) {
            names.entry(text(found, "/Name")).or_default().push(host);
        }
    }

    let template = mount
        .source
        .replace(' ', "")
        .replace("{{.Service.Name}}", service);
    let is_derived = |slot: usize| {
        names.contains_key(
            template
                .replace("{{.Task.Slot}}", &slot.to_string())
                .as_str(),
        )
    };
    if names.is_empty() || !(1..=names.len()).all(is_derived) {
        storage.refuse(&mount.source, "would name other volumes in the cluster");
        return Vec::new();
    }
    let hosts: BTreeSet<&str> = names
        .values()
        .flatten()
        .map(|host| host.node_id())
        .collect();
    if (2..names.len()).contains(&hosts.len()) {
        storage.refuse(&mount.source, "belongs to replicas of which only some share a node, so Swarm could not return each to its data after a failure");
    }

    let copies = names.into_iter().flat_map(|(name, hosts)| {
        copy(
            storage,
            "",
            &mut Mount {
                source: name.to_owned(),
                ..mount.clone()
            },
            &hosts,
        )
    });
    copies.collect()
}
