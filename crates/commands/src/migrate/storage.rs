//! Decides which volume receives each volume and host path. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api_types::wire::{DriverConfig, Mount, Node};
use shoal_project::{
    model::{
        hazard::{Hazard, Kind},
        stack::NAMESPACE,
    },
    translate::{
        migrated::labels::{FROM_LABEL, OWN_LABEL},
        paths::{data_volume, is_data_file},
    },
};
use shoal_types::project_files::{PATH_LABEL, SINGLE_FILE};

use super::protocol::{
    PROJECT_LABEL, Survey, below, directory_of, fields, is_running, is_system, is_task, items,
    label, name_of, project_of,
};
use crate::json::text;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Volume(String),
    /// The name of this volume depends on the ID of its service.
    Anonymous {
        service: String,
        slot: usize,
        target: String,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Origin {
    /// The Docker host's ID in its Swarm, if any.
    pub(super) host: String,
    /// The directory or file on the Docker host.
    pub(super) path: String,
    /// Its name in the plan and for `--leave`.
    pub(super) name: String,
    /// Empty for an external volume.
    pub(super) stack: String,
    pub(super) bytes: u64,
}

/// The data to copy, by the ID of the receiving node and its volume there.
pub(super) type Copies = BTreeMap<(String, Destination), Origin>;

/// One bind mount of a selected project.
struct Bind<'a> {
    project: &'a str,
    /// The project's directory. A stack has none.
    directory: &'a str,
    path: &'a str,
    is_data: bool,
}

/// The data of all selected projects, and the findings of the plan.
pub(super) struct Storage<'a> {
    pub(super) survey: &'a Survey,
    leave: &'a [String],
    left: BTreeSet<String>,
    binds: Vec<Bind<'a>>,
    pub(super) copies: Copies,
    /// The node that takes the place of each Docker host, by its ID in the Swarm.
    pub(super) successors: BTreeMap<String, Node>,
    /// What the migration does not carry.
    pub(super) omitted: BTreeSet<String>,
    /// What prevents the migration.
    pub(super) problems: BTreeSet<String>,
    /// What prevents the migration unless the user accepts it.
    pub(super) hazards: Vec<Hazard>,
}

impl<'a> Storage<'a> {
    pub(super) fn new(survey: &'a Survey, projects: &'a [String], leave: &'a [String]) -> Self {
        let mut binds = Vec::new();
        let mut add = |project: &'a str, directory: &'a str, mounts: &'a Value| {
            for mount in items(mounts).iter().filter(|mount| mount["Type"] == "bind") {
                let (path, target) = (text(mount, "/Source"), text(mount, "/Destination"));
                let Some(facts) = survey.hosts().find_map(|host| host.paths.get(path)) else {
                    continue;
                };
                // In doubt it is data, which a later deployment never replaces.
                let is_data = mount["RW"] != false
                    && mount["ReadOnly"] != true
                    && !target.starts_with("/docker-entrypoint")
                    && (!facts.is_file || is_data_file(path, target));
                binds.push(Bind {
                    project,
                    directory,
                    path,
                    is_data,
                });
            }
        };
        for project in projects {
            for container in survey
                .containers_of(project)
                .into_iter()
                .filter(|c| !is_task(c))
            {
                add(
                    project,
                    label(container, "com.docker.compose.project.working_dir"),
                    &container["Mounts"],
                );
            }
            for service in survey.services_of(project) {
                add(
                    project,
                    "",
                    &service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"],
                );
            }
        }
        binds.retain(|bind| !leave.iter().any(|path| path == bind.path));

        Self {
            survey,
            leave,
            binds,
            left: BTreeSet::new(),
            copies: BTreeMap::new(),
            successors: BTreeMap::new(),
            omitted: BTreeSet::new(),
            problems: BTreeSet::new(),
            hazards: Vec::new(),
        }
    }

    /// Runs `plan` with the volumes, paths and containers of `host`.
    pub(super) fn on<T>(&mut self, host: &'a Survey, plan: impl FnOnce(&mut Self) -> T) -> T {
        let own = std::mem::replace(&mut self.survey, host);
        let result = plan(self);
        self.survey = own;
        result
    }

    /// Returns the ID of the node that takes the place of a Docker host.
    pub(super) fn successor(&self, host: &str) -> String {
        self.successors
            .get(host)
            .map(|node| node.id.clone())
            .unwrap_or_default()
    }

    /// Returns whether `--leave` names this volume or path.
    pub(super) fn is_left(&mut self, name: &str) -> bool {
        let is_left = self.leave.iter().any(|other| other == name);
        if is_left {
            self.left.insert(name.to_owned());
            self.omitted.insert(format!("the data of {name} (--leave)"));
        }
        is_left
    }

    /// Adds a hazard, unless the plan has it already. `subject` is `SERVICE` or `SERVICE:DETAIL`.
    pub(super) fn hazard(&mut self, kind: Kind, subject: &str, text: &str) {
        let service = subject.split(':').next().unwrap_or_default();
        let hazard = Hazard::new(kind, subject, service, &format!("{service} {text}"));
        if self.hazards.iter().all(|other| other.id != hazard.id) {
            self.hazards.push(hazard);
        }
    }

    /// Prevents the migration, unless the user does without this data.
    pub(super) fn refuse(&mut self, name: &str, why: &str) {
        if !self.is_left(name) {
            self.problems.insert(format!(
                "{name} {why}. To continue without its data, pass --leave {name}"
            ));
        }
    }

    pub(super) fn copy(&mut self, to: Destination, path: &str, name: &str, stack: &str) {
        let Some(facts) = self.survey.paths.get(path) else {
            return self.refuse(name, "does not exist on this host");
        };
        let (host, hostname) = (self.survey.node_id(), self.survey.hostname());
        let origin = Origin {
            host: host.to_owned(),
            path: path.to_owned(),
            name: name.to_owned(),
            stack: stack.to_owned(),
            bytes: facts.bytes,
        };
        if self.is_left(name) {
            return;
        }

        let key = (self.successor(host), to);
        if self.copies.entry(key).or_insert(origin).host != host {
            self.problems.insert(format!("{name} has separate data on several Swarm nodes, which one node cannot hold. Give each its own node with --node {hostname}=NODE, or pass --leave {hostname}:{name}"));
        }
    }

    /// Plans the copy of the named volume that `mount` uses. Returns whether it is copied.
    pub(super) fn volume(&mut self, mount: &mut Mount) -> bool {
        let (survey, name) = (self.survey, mount.source.clone());
        let Some(volume) = survey.volume(&name) else {
            self.refuse(&name, "does not exist on this host");
            return false;
        };

        let options = mount.volume_options.get_or_insert_default();
        if let Some(path) = directory_of(volume) {
            if has_options(volume) {
                options
                    .labels
                    .insert(FROM_LABEL.to_owned(), path.to_owned());
                self.omitted
                    .insert(format!("the driver options of volume {name}"));
            }
            options.driver_config = None;
            let stack = label(volume, PROJECT_LABEL).max(label(volume, NAMESPACE));
            self.copy(Destination::Volume(name.clone()), path, &name, stack);
            return !self.is_left(&name);
        }

        let driver = DriverConfig {
            name: text(volume, "/Driver").to_owned(),
            options: fields(&volume["Options"])
                .map(|(key, value)| (key.clone(), text(value, "").to_owned()))
                .collect(),
        };
        self.external(&name, &driver);
        options.driver_config = Some(driver);
        false
    }

    /// Handles a volume whose files a driver provides.
    pub(super) fn external(&mut self, name: &str, driver: &DriverConfig) {
        match driver.options.get("type").map(String::as_str) {
            Some(kind @ ("nfs" | "nfs4" | "cifs" | "tmpfs")) => {
                self.omitted.insert(format!("the files of the {kind} volume {name}: the nodes mount it with the same options"));
            }
            _ => self.refuse(
                name,
                "is on a device or a plugin, which the nodes would have to provide",
            ),
        }
    }

    /// Turns a bind mount into a mount of the path's copy. Returns whether it is copied.
    pub(super) fn bind(&mut self, project: &str, mount: &mut Mount) -> bool {
        let (survey, path) = (self.survey, mount.source.clone());
        if is_system(&path)
            || survey
                .paths
                .get(&path)
                .is_some_and(|facts| facts.is_special)
        {
            self.omitted.insert(format!(
                "the system path {path}: tasks mount that of their node"
            ));
            return false;
        }
        if self.is_left(&path) {
            return false;
        }

        // Nested paths share one volume, so that their containers still see the same files.
        let outer = self.binds.iter().filter(|bind| {
            // Another project that only reads, such as a backup, gets its own copy. So does the
            // target of a symbolic link.
            let rest = below(&path, bind.path);
            rest.is_some()
                && (bind.project == project || bind.is_data || rest == Some(""))
                && rest == below(survey.real_path(&path), survey.real_path(bind.path))
        });
        let Some(root) = outer.min_by_key(|bind| (bind.path.len(), !bind.is_data)) else {
            self.refuse(&path, "does not exist on this host");
            return false;
        };
        let is_data = self
            .binds
            .iter()
            .any(|bind| bind.is_data && below(bind.path, root.path).is_some());
        let is_file = survey
            .paths
            .get(root.path)
            .is_some_and(|facts| facts.is_file);
        let relative = below(root.path, root.directory)
            .map(|rest| format!("./{rest}").trim_end_matches('/').to_owned());

        // Only data gets the name that `shoal deploy` looks for. That command ships other paths.
        let known_as = relative.as_deref().filter(|_| is_data);
        mount.source = data_volume(root.project, known_as.unwrap_or(root.path), is_file);
        "volume".clone_into(&mut mount.kind);
        mount.bind_options = None;
        let options = mount.volume_options.get_or_insert_default();
        options.no_copy = true;
        let subpath = if is_file {
            Some(SINGLE_FILE)
        } else {
            below(&path, root.path)
        };
        subpath.unwrap_or_default().clone_into(&mut options.subpath);
        options.labels.insert(FROM_LABEL.to_owned(), path.clone());
        if relative.is_some() && root.project == project {
            options
                .labels
                .insert(OWN_LABEL.to_owned(), "true".to_owned());
            options
                .labels
                .extend(known_as.map(|path| (PATH_LABEL.to_owned(), path.to_owned())));
        }

        if relative.is_none() && !is_data {
            self.omitted.insert(format!(
                "later changes to {path} on the host, such as renewed certificates"
            ));
        }

        let (path, stack) = (root.path, root.project);
        self.copy(Destination::Volume(mount.source.clone()), path, path, stack);
        true
    }

    /// Lists the files that a container has written outside its mounts.
    pub(super) fn changes(&mut self, service: &str, container: &Value) {
        let mounts = items(&container["Mounts"])
            .iter()
            .map(|mount| text(mount, "/Destination"));
        let mounts =
            mounts.chain(fields(&container["HostConfig"]["Tmpfs"]).map(|(path, _)| path.as_str()));
        let injected = self.survey.injected.get(text(container, "/Id"));
        let mounts = mounts.chain(
            injected
                .into_iter()
                .flatten()
                .map(|(path, _)| path.as_str()),
        );
        let ignored: Vec<&str> = mounts
            .chain([
                "/tmp",
                "/run",
                "/var/run",
                "/var/cache",
                "/sbin/docker-init",
                "/usr/sbin/docker-init",
            ])
            .collect();
        let all = items(&container["Changes"])
            .iter()
            .map(|change| text(change, "/Path"));
        let parents: BTreeSet<&str> = all
            .clone()
            .filter_map(|path| Some(path.rsplit_once('/')?.0))
            .collect();
        let files = all.filter(|path| {
            !parents.contains(path) && ignored.iter().all(|other| below(path, other).is_none())
        });
        let mut files: Vec<&str> = files.collect();
        crate::migrate::losses::of_files(self, service, container, &files);
        files.sort_by_key(|path| (path.matches('/').count(), *path));

        if !files.is_empty() {
            let more = files.split_off(files.len().min(5)).len();
            let more = if more == 0 {
                String::new()
            } else {
                format!(" and {more} more")
            };
            self.omitted.insert(format!(
                "{service}: changed files outside its volumes: {}{more}",
                files.join(", ")
            ));
        }
    }

    /// Checks the finished list of copies against the containers that stay, and against itself.
    pub(super) fn check(&mut self, projects: &[String]) {
        let survey = self.survey;
        for host in survey.hosts() {
            self.check_host(host, projects);
        }

        for node in survey
            .nodes
            .iter()
            .filter(|node| node["ID"] != survey.node_id())
        {
            self.is_left(crate::migrate::nodes::hostname(node));
            self.is_left(text(node, "/ID"));
        }
        for name in self.leave.iter().filter(|name| !self.left.contains(*name)) {
            self.problems.insert(format!(
                "--leave {name} matches no volume or host path of these projects"
            ));
        }
    }

    fn check_host(&mut self, survey: &Survey, projects: &[String]) {
        let mut copies = self.copies.clone();
        copies.retain(|_, origin| origin.host == survey.node_id());
        let others = survey
            .containers
            .iter()
            .filter(|c| is_running(c) && !projects.iter().any(|name| name == project_of(c)));
        for container in others {
            for mount in items(&container["Mounts"]) {
                let volume = survey.volume(text(mount, "/Name")).and_then(directory_of);
                let path = volume.unwrap_or_else(|| text(mount, "/Source"));
                for origin in copies.values() {
                    let is_inside = below(path, &origin.path).is_some();
                    let (name, data) = (name_of(container), &origin.name);
                    if is_inside && mount["RW"] == true {
                        self.problems.insert(format!("container {name} also writes to {data}: stop it, or migrate its project in the same command"));
                    } else if is_inside || (below(&origin.path, path).is_some() && !is_system(path))
                    {
                        self.omitted.insert(format!(
                            "container {name} keeps using Docker's copy of {data}"
                        ));
                    }
                }
            }
        }

        for (to, inner) in &copies {
            let mut others = copies.iter().filter(|(other, _)| *other != to);
            if let Some((_, outer)) =
                others.find(|(_, outer)| below(&inner.path, &outer.path).is_some())
            {
                self.omitted.insert(format!(
                    "the sharing of files between {} and {}: each gets its own copy",
                    inner.name, outer.name
                ));
            }
        }
    }
}

fn has_options(volume: &Value) -> bool {
    fields(&volume["Options"]).next().is_some()
}

pub(super) fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}
