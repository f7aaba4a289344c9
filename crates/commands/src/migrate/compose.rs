//! Describes the containers of a Compose project as a Compose file. This module does no IO.

mod networks;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api_types::wire::Mount;

use super::{
    definition::Written,
    images::choice,
    losses,
    plan::Project,
    protocol::{
        Container, MAX_SECRET_BYTES, PROJECT_LABEL, PathFacts, SecretSource, is_running, is_set,
        items, label, name_of,
    },
    settings,
    storage::{Destination, Storage, is_anonymous},
};
use crate::json::text;

pub(super) const SERVICE_LABEL: &str = "com.docker.compose.service";

struct Writer<'a, 'b> {
    project: &'b mut Project,
    storage: &'b mut Storage<'a>,
    /// The containers of each service, in the order of their numbers, running ones first.
    services: BTreeMap<&'a str, Vec<&'a Value>>,
    /// The names of the cluster's networks.
    networks: &'b [String],
    file: Value,
}

/// Returns the file, and fills in all of `project` except its desired objects.
pub(super) fn describe(
    project: &mut Project,
    storage: &mut Storage<'_>,
    networks: &[String],
) -> Value {
    let survey = storage.survey;
    let mut containers = survey.containers_of(&project.entry.project);
    containers.sort_by_key(|c| {
        (
            !is_running(c),
            label(c, "com.docker.compose.container-number")
                .parse::<u32>()
                .ok(),
        )
    });
    let mut services = BTreeMap::<_, Vec<_>>::new();
    for container in containers {
        services
            .entry(label(container, SERVICE_LABEL))
            .or_default()
            .push(container);
    }

    let mut writer = Writer {
        project,
        storage,
        services: services.clone(),
        networks,
        file: json!({}),
    };
    let depths = depths(&services);
    for (key, containers) in &services {
        let service = writer.service(key, containers);
        writer.file["services"][*key] = service;
        writer
            .project
            .entry
            .containers
            .extend(containers.iter().map(|container| Container {
                id: text(container, "/Id").to_owned(),
                was_running: is_running(container),
                restart_policy: container["HostConfig"]["RestartPolicy"].clone(),
                depth: depths[key],
                started_at: String::new(),
                created_at: text(container, "/Created").to_owned(),
            }));
    }
    writer.file
}

/// Returns the services that a container depends on, each with its condition.
fn dependencies(container: &Value) -> impl Iterator<Item = (&str, &str)> {
    label(container, "com.docker.compose.depends_on")
        .split(',')
        .filter_map(|entry| {
            let mut parts = entry.split(':');
            Some((parts.next()?, parts.next().unwrap_or("service_started")))
        })
}

fn depths<'a>(services: &BTreeMap<&'a str, Vec<&'a Value>>) -> BTreeMap<&'a str, usize> {
    let mut depths: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in 0..services.len() {
        for (key, containers) in services {
            let deepest = dependencies(containers[0])
                .filter_map(|(other, _)| depths.get(other).copied())
                .max();
            depths.insert(key, deepest.map_or(0, |depth| depth + 1));
        }
    }
    depths
}

impl<'a> Writer<'a, '_> {
    fn written(&self, container: &Value) -> Option<&'a Written> {
        let definition = self
            .storage
            .survey
            .definitions
            .get(&self.project.entry.project)?;
        definition
            .services
            .get(&label(container, SERVICE_LABEL).replace('.', "-"))
    }

    fn omit(&mut self, service: &str, what: &str) {
        self.storage.omitted.insert(format!("{service}: {what}"));
    }

    fn service(&mut self, key: &str, containers: &[&Value]) -> Value {
        let (survey, first, stack) = (
            self.storage.survey,
            containers[0],
            self.project.entry.project.clone(),
        );
        let name = format!("{stack}_{}", key.replace('.', "-"));
        let unknown = Written::default();
        let written = self.written(first).unwrap_or(&unknown);
        let (mut service, omitted) = settings::convert(
            first,
            &written.inherited(survey.image_of(first)),
            &survey.info,
        );
        if written.never_restarts && service.get("restart").is_none() {
            service["restart"] = json!("no");
        }
        if !omitted.is_empty() {
            self.omit(&name, &omitted.join(", "));
        }

        let reference = text(first, "/Config/Image");
        let is_id = text(first, "/Image")
            .trim_start_matches("sha256:")
            .starts_with(reference.trim_start_matches("sha256:"))
            && reference.len() >= 12;
        service["image"] = if is_id {
            json!(format!("{stack}-{key}").to_lowercase())
        } else {
            json!(reference)
        };
        let hosted: Vec<_> = containers.iter().map(|own| (survey, *own)).collect();
        choice::of_containers(self.project, self.storage, &name, &hosted);

        // An ended container gets no task, so that a finished migration or seed is not repeated.
        let replicas = containers
            .iter()
            .filter(|container| is_running(container))
            .count();
        service["deploy"]["replicas"] = json!(replicas);
        if replicas == 0 {
            // Another container may have its ports by now.
            if is_set(&service["ports"]) {
                self.omit(&name, "its ports, because it is stopped");
            }
            service["ports"] = json!([]);
        }
        if containers.len() == 1 && name_of(first) != format!("{stack}-{key}-1") {
            service["container_name"] = json!(name_of(first));
        }
        for (other, condition) in dependencies(first) {
            if !self
                .services
                .get(other)
                .is_some_and(|all| is_running(all[0]))
            {
                continue;
            }
            if condition == "service_completed_successfully" {
                self.storage.problems.insert(format!(
                    "{stack}_{other} is still running: wait until it has completed"
                ));
            }
            let loses_check = self.services[other]
                .iter()
                .copied()
                .any(losses::is_unhealthy);
            let condition = if loses_check {
                "service_started"
            } else {
                condition
            };
            service["depends_on"][other] = json!({"condition": condition});
        }

        for (index, container) in containers.iter().enumerate() {
            self.storage.changes(&name, container);
            if is_running(container) {
                losses::of_container(self.storage, &name, container);
            }
            if losses::is_unhealthy(container) {
                service["healthcheck"] = json!({"disable": true});
            }
            if container["HostConfig"]["AutoRemove"] == true {
                self.storage.problems.insert(format!(
                    "Docker would delete {} when it stops",
                    name_of(container)
                ));
            }
            let hash = "com.docker.compose.config-hash";
            if is_running(container) && label(container, hash) != label(first, hash) {
                self.storage.problems.insert(format!(
                    "the containers of {name} differ: run docker compose up first"
                ));
            }
            self.mounts(&name, index + 1, container, &mut service);
        }
        self.attach(&name, key, first, &mut service);
        service
    }

    fn mounts(&mut self, name: &str, slot: usize, container: &Value, service: &mut Value) {
        let (survey, stack) = (self.storage.survey, self.project.entry.project.clone());
        let (mut volumes, mut secrets) = (BTreeMap::new(), BTreeMap::new());
        for found in items(&container["Mounts"]) {
            let (path, target) = (text(found, "/Source"), text(found, "/Destination"));
            let mut given = items(&container["HostConfig"]["Mounts"]).iter();
            let given = given
                .find(|mount| text(mount, "/Target").trim_end_matches('/') == target)
                .unwrap_or(&Value::Null);
            let mut mount = Mount {
                kind: text(found, "/Type").to_owned(),
                source: found["Name"].as_str().unwrap_or(path).to_owned(),
                target: target.to_owned(),
                read_only: found["RW"] == false,
                ..Mount::default()
            };
            let small_file = survey
                .paths
                .get(path)
                .filter(|file| file.is_file && (1..MAX_SECRET_BYTES).contains(&file.bytes));

            let is_object = target.starts_with("/run/secrets/")
                || self.written(container).is_some_and(|written| {
                    written.secrets.contains_key(target) || written.configs.contains_key(target)
                });

            let is_copied = match (text(found, "/Type"), small_file) {
                ("bind", Some(file)) if mount.read_only && is_object => {
                    secrets.insert(target, (SecretSource::File(path.to_owned()), file));
                    continue;
                }
                ("bind", _) => self.storage.bind(&stack, &mut mount),
                ("volume", _) if is_anonymous(&mount.source) => {
                    self.anonymous(name, slot, path, &mut mount)
                }
                ("volume", _) => {
                    let options = mount.volume_options.get_or_insert_default();
                    options.no_copy = given["VolumeOptions"]["NoCopy"] == true
                        || text(found, "/Mode").contains("nocopy");
                    text(given, "/VolumeOptions/Subpath").clone_into(&mut options.subpath);
                    self.storage.volume(&mut mount)
                }
                ("tmpfs", _) => false,
                (kind, _) => {
                    self.storage.refuse(
                        &format!("{name}:{target}"),
                        &format!("is a mount of type {kind}"),
                    );
                    continue;
                }
            };
            self.project
                .with_data
                .extend(is_copied.then(|| name.to_owned()));

            let mut entry = self.volume_entry(&mount);
            for (field, key) in [("SizeBytes", "size"), ("Mode", "mode")] {
                if is_set(&given["TmpfsOptions"][field]) {
                    entry["tmpfs"][key] = given["TmpfsOptions"][field].clone();
                }
            }
            if mount.kind == "bind" && !matches!(text(found, "/Propagation"), "" | "rprivate") {
                entry["bind"]["propagation"] = found["Propagation"].clone();
            }
            volumes.insert(target, entry);
        }

        if slot == 1 {
            let id = text(container, "/Id");
            for (path, file) in survey.injected.get(id).into_iter().flatten() {
                let source = SecretSource::Container {
                    id: id.to_owned(),
                    path: path.clone(),
                };
                secrets.insert(path.as_str(), (source, file));
            }
            service["volumes"] = volumes.into_values().collect();
            for (target, (source, file)) in secrets {
                let (section, used) = self.object(container, target, source, file);
                service[section] = [items(&service[section]), &[used]].concat().into();
            }
        }
    }

    fn anonymous(&mut self, service: &str, slot: usize, path: &str, mount: &mut Mount) -> bool {
        let (stack, name) = (
            &self.project.entry.project,
            format!("{service}:{}", mount.target),
        );
        let all = self
            .services
            .values()
            .flatten()
            .flat_map(|container| items(&container["Mounts"]));
        let to = if all.filter(|other| other["Name"] == mount.source).count() > 1 {
            mount.source = format!("{stack}_shared-{}", &mount.source[..12]);
            self.storage.omitted.insert(format!(
                "{service}: volumes_from. Before you deploy, mount the volume {} at {} in your Compose file",
                mount.source, mount.target
            ));
            Destination::Volume(mount.source.clone())
        } else {
            mount.source.clear();
            Destination::Anonymous {
                service: service.to_owned(),
                slot,
                target: mount.target.clone(),
            }
        };
        self.storage.copy(to, path, &name, stack);
        true
    }

    fn volume_entry(&mut self, mount: &Mount) -> Value {
        let mut entry =
            json!({"type": mount.kind, "target": mount.target, "read_only": mount.read_only});
        if mount.source.is_empty() {
            return entry;
        }

        entry["source"] = json!(mount.source);
        if mount.kind == "volume" {
            let options = mount.volume_options.clone().unwrap_or_default();
            entry["volume"] = json!({"nocopy": options.no_copy, "subpath": options.subpath, "labels": options.labels});
            let volume = self.storage.survey.volume(&mount.source);
            let is_external = volume
                .is_some_and(|volume| label(volume, PROJECT_LABEL) != self.project.entry.project);
            self.file["volumes"][&mount.source] = match options.driver_config {
                Some(driver) => {
                    json!({"name": mount.source, "driver": driver.name, "driver_opts": driver.options})
                }
                None if is_external => json!({"name": mount.source, "external": true}),
                None => json!({"name": mount.source}),
            };
        }
        entry
    }

    /// Defines a secret or config, whose content is read after the confirmation. Returns its section
    /// and its use.
    fn object(
        &mut self,
        container: &Value,
        target: &str,
        source: SecretSource,
        file: &PathFacts,
    ) -> (&'static str, Value) {
        let written = self.written(container);
        let stack = &self.project.entry.project;
        let (section, sources, known) =
            match written.and_then(|written| written.configs.get(target)) {
                Some(name) => ("configs", &mut self.project.config_sources, Some(name)),
                None => (
                    "secrets",
                    &mut self.project.secrets,
                    written.and_then(|written| written.secrets.get(target)),
                ),
            };

        let base = target.rsplit('/').next().unwrap_or(target).replace(
            |c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c),
            "-",
        );
        // Two services may have different secrets at the same path.
        let (mut key, target) = known
            .cloned()
            .unwrap_or_else(|| (format!("{stack}_{base}"), target.to_owned()));
        let mut number = 1;
        let is_other = |other: &SecretSource| {
            *other != source && (known.is_none() || matches!(other, SecretSource::File(_)))
        };
        while sources.get(&key).is_some_and(is_other) {
            number += 1;
            key = format!("{stack}_{base}-{number}");
        }

        sources.insert(key.clone(), source);
        self.file[section][&key] = json!({"name": key, "environment": "COMPOSE_PROJECT_NAME"});
        let (uid, gid) = (file.owner.0.to_string(), file.owner.1.to_string());
        let mode = format!("0{:o}", file.mode);
        (
            section,
            json!({"source": key, "target": target, "uid": uid, "gid": gid, "mode": mode}),
        )
    }
}
