//! Finds the differences from Docker that may break a service or lose its data, and makes them
//! hazards. This module does no IO.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use serde_json::Value;
use shoal_api_types::wire::ServiceSpec;
use shoal_project::{
    model::{hazard::Kind, scratch::is_regenerated},
    plan::differences::has_template,
    translate::isolation::facts::UNAPPLIED,
};

use super::{
    protocol::{is_running, items},
    storage::Storage,
};
use crate::json::text;

/// The number of files and directories that a hazard names.
const MAX_PLACES: usize = 8;
const DATABASES: [&str; 5] = [".aof", ".db", ".rdb", ".sqlite", ".sqlite3"];

pub(super) fn is_unhealthy(container: &Value) -> bool {
    is_running(container) && container["State"]["Health"]["Status"] == "unhealthy"
}

/// Checks a running container of the Compose service `name`.
pub(super) fn of_container(storage: &mut Storage<'_>, name: &str, container: &Value) {
    let (host, survey) = (&container["HostConfig"], storage.survey);
    let mut add =
        |key: &str, why: &str| storage.hazard(Kind::Setting, &format!("{name}:{key}"), why);

    for (field, key) in [("/PidMode", "pid"), ("/IpcMode", "ipc")] {
        if text(host, field).starts_with("container:") {
            add(
                key,
                &format!("no longer shares the {key} namespace of another container"),
            );
        }
    }
    if !items(&host["DeviceCgroupRules"]).is_empty() {
        add(
            "device_cgroup_rules",
            "loses the devices of its device_cgroup_rules: list them under devices",
        );
    }
    if items(&host["SecurityOpt"])
        .iter()
        .any(|option| text(option, "").contains('{'))
    {
        add(
            "seccomp",
            "gets the default seccomp profile instead of its own, until the next deployment",
        );
    }
    if is_unhealthy(container) {
        add(
            "healthcheck",
            "is unhealthy, so it loses its health check: the cluster would keep replacing its task",
        );
    }
    if container["State"]["Paused"] == true {
        add("paused", "is paused, and would run in the cluster");
    }

    let inherited = items(&survey.image_of(container)["Config"]["Env"]);
    let own = items(&container["Config"]["Env"])
        .iter()
        .filter(|entry| !inherited.contains(entry));
    for entry in own.map(|entry| text(entry, "")) {
        match entry.split_once('=') {
            Some((key, value)) if has_template(value) => {
                add(
                    key,
                    &format!(
                        "gets another value of {key}, because the cluster expands its template"
                    ),
                );
            }
            None if inherited
                .iter()
                .any(|other| text(other, "").split('=').next() == Some(entry)) =>
            {
                add(
                    entry,
                    &format!("gets its image's value of {entry}, which Docker has unset"),
                );
            }
            _ => {}
        }
    }

    if container["State"]["Restarting"] == true {
        storage.problems.insert(format!(
            "{name} keeps restarting, so it would never become ready: repair or stop it"
        ));
    }
}

/// Checks a container of a Swarm service, whose runtime is its host's default.
pub(super) fn of_task(storage: &mut Storage<'_>, name: &str, container: &Value) {
    let runtime = text(container, "/HostConfig/Runtime");
    if !matches!(runtime, "" | "runc" | "crun" | "io.containerd.runc.v2") {
        let why = format!(
            "gets its node's default runtime instead of {runtime}, which may provide its GPUs or its isolation"
        );
        storage.hazard(Kind::Setting, &format!("{name}:runtime"), &why);
    }
}

/// Checks for the keys about which a deployment only warns, such as `gpus` without CDI files.
pub(super) fn of_spec(storage: &mut Storage<'_>, spec: &ServiceSpec) {
    let keys = spec
        .labels
        .get(UNAPPLIED)
        .filter(|_| spec.mode.replicas() != Some(0));
    for key in keys.into_iter().flat_map(|keys| keys.split(',')) {
        let why = format!("would run without {key}, which no node can provide");
        storage.hazard(Kind::Setting, &format!("{}:{key}", spec.name), &why);
    }
}

/// Checks the `files` that a container has changed outside its mounts.
pub(super) fn of_files(storage: &mut Storage<'_>, name: &str, container: &Value, files: &[&str]) {
    let files: BTreeSet<&str> = files.iter().copied().collect();
    let written = items(&container["Changes"])
        .iter()
        .filter(|change| change["HasContent"] == true);
    let data = written
        .map(|change| text(change, "/Path"))
        .filter(|path| files.contains(path) && !is_regenerated(path));

    let mut places = BTreeMap::<&str, Vec<&str>>::new();
    for path in data {
        let directory = path
            .match_indices('/')
            .nth(3)
            .or_else(|| path.rmatch_indices('/').next());
        // A database is named itself, because one flag accepts all files.
        let end = directory
            .filter(|_| !DATABASES.iter().any(|ending| path.ends_with(ending)))
            .map_or(path.len(), |(at, _)| at + 1);
        places.entry(&path[..end]).or_default().push(path);
    }
    if places.is_empty() {
        return;
    }

    let mut places = Vec::from_iter(places);
    places.sort_by_key(|(place, files)| (place.ends_with('/'), Reverse(files.len())));
    let named = places
        .iter()
        .take(MAX_PLACES)
        .map(|(place, files)| match files[..] {
            [file] => file.to_owned(),
            _ => format!("{} files in {place}", files.len()),
        });
    let more = (places.len() > MAX_PLACES).then(|| "and more that docker diff lists".to_owned());
    let why = format!(
        "would lose what it has written outside its volumes: {}. If that is data, move it into a volume first",
        named.chain(more).collect::<Vec<_>>().join(", ")
    );
    storage.hazard(Kind::Detach, name, &why);
}
