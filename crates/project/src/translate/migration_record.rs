//! Compares a service from a Compose file with the one that `shoal migrate` has derived from its
//! container. Another spelling of the same settings must not replace its tasks.
//!
//! A record in the service's labels lets later deployments keep its tasks, mounts and variables.

use std::{collections::BTreeSet, path::Path};

use serde::{Deserialize, Serialize};
use shoal_api_types::{
    client::DataKind,
    wire::{self, Mount, ServiceSpec},
};
use shoal_compose::variables::uses::{entry, environment};
use shoal_image_name::digest::Digest;
use shoal_types::labels::MIGRATED_LABEL as LABEL;
use shoal_types::project_files::{MODES_LABEL, PATH_LABEL};

use super::migrated::labels::{CONTENT_LABEL, OWN_LABEL};
use crate::{
    error::{Error, Result},
    model::{
        changes,
        desired::{Desired, DesiredService},
        existing::Existing,
        spec::{self, mounts},
        step::Submission,
    },
};

/// What deployments know about a migrated service.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// No deployment has changed its tasks yet.
    pub is_original: bool,
    /// The [`log_digest`] of its Compose files. Docker has added the settings of its `daemon.json`.
    pub logging: String,
    /// The targets of the volumes that it had in Docker.
    pub volumes: Vec<String>,
    /// The volumes that its image declares, which a Compose file need not list.
    pub declared: Vec<String>,
    /// The variables that it sets in place of an image that Docker no longer had.
    pub inherited: Vec<String>,
    /// The names of the files and variables that gave the secrets and configs their content.
    pub sources: Vec<String>,
    /// A digest of the inputs from which Docker has built its image.
    pub build: Option<String>,
    /// The Git commit that was checked out on the Docker host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// How the migration said to deploy changes, if it knew the files.
    pub advice: String,
}

impl Record {
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        serde_json::from_str(spec.labels.get(LABEL)?).ok()
    }

    pub fn store(&self, spec: &mut ServiceSpec) {
        spec.labels
            .insert(LABEL.to_owned(), serde_json::json!(self).to_string());
    }
}

/// Log options may include a token, which a label must not show.
pub fn log_digest(logging: Option<&wire::DriverConfig>) -> String {
    logging
        .map(|logging| {
            Digest::of(serde_json::json!(logging).to_string().as_bytes())
                .hex()
                .to_owned()
        })
        .unwrap_or_default()
}

/// Gives each migrated service its running spelling, and its record. The images must be pinned.
pub fn keep(desired: &mut Desired, existing: &Existing) {
    for new in &mut desired.services {
        let Some(old) = existing.service(&new.spec.name).map(|old| &old.spec) else {
            continue;
        };
        let Some(mut record) = Record::of(old) else {
            continue;
        };

        keep_mounts(
            &mut new.spec.container_mut().mounts,
            mounts(old),
            &record.declared,
        );
        keep_files(new, old);
        keep_aliases(
            &mut new.spec,
            &spec::with_network_names(old.clone(), &existing.networks),
        );

        let logging = &mut new.spec.task_template.log_driver;
        let digest = log_digest(logging.as_ref());
        if std::mem::replace(&mut record.logging, digest.clone()) == digest {
            logging.clone_from(&old.task_template.log_driver);
        }

        let mut updated = old.clone();
        updated.task_template = existing
            .bind(&Submission::new(None, new.unresolved()))
            .task_template;
        updated
            .task_template
            .placement
            .clone_from(&old.task_template.placement);
        record.is_original &= changes::is_same(old, &updated, &existing.networks);
        record.build.take_if(|_| old.image() != new.spec.image());
        record
            .volumes
            .retain(|target| at(mounts(&new.spec), target).is_some());
        record.store(&mut new.spec);
    }
}

pub fn at<'a>(mounts: &'a [Mount], target: &str) -> Option<&'a Mount> {
    mounts
        .iter()
        .find(|mount| Path::new(&mount.target) == Path::new(target))
}

fn keep_mounts(new: &mut Vec<Mount>, old: &[Mount], declared: &[String]) {
    for mount in declared.iter().filter_map(|target| at(old, target)) {
        if mount.kind == "volume"
            && mount.source.is_empty()
            && !spec::is_shipped(mount)
            && at(new, &mount.target).is_none()
        {
            new.push(mount.clone());
        }
    }

    // A user's labels only matter when the volume is created.
    let meaning = |mount: &Mount| {
        let mut mount = mount.clone();
        mount.target.clear();
        mount
            .source
            .truncate(mount.source.trim_end_matches('/').len());
        mount.bind_options.get_or_insert_default().create_mountpoint = false;
        let volume = mount.volume_options.get_or_insert_default();
        volume
            .labels
            .retain(|key, _| key.starts_with("shoal.") && !key.starts_with("shoal.migrated."));
        volume
            .driver_config
            .take_if(|driver| driver.name == "local" && driver.options.is_empty());
        mount
    };
    if new.len() == old.len()
        && old
            .iter()
            .all(|mount| at(new, &mount.target).map(meaning) == Some(meaning(mount)))
    {
        new.clone_from_slice(old);
    }
}

/// Returns the absolute path of a secret or config in its container.
pub fn file_path(kind: DataKind, target: &str) -> String {
    match kind {
        _ if target.starts_with('/') => target.to_owned(),
        DataKind::Secret => format!("/run/secrets/{target}"),
        DataKind::Config => format!("/{target}"),
    }
}

/// Returns how `spec` mounts the secret or config at `target`.
pub(crate) fn file_at<'a>(
    spec: &'a ServiceSpec,
    kind: DataKind,
    target: &str,
) -> Option<&'a wire::File> {
    let mut files = spec::files(spec, kind).iter().flat_map(|used| &used.file);
    files.find(|file| file_path(kind, &file.name) == file_path(kind, target))
}

fn keep_files(new: &mut DesiredService, old: &ServiceSpec) {
    // A machine that lacks a secret's file must not take the secret from the container's user.
    let lists = [old, &new.spec]
        .into_iter()
        .filter_map(|spec| serde_json::from_str::<Vec<String>>(spec.labels.get(MODES_LABEL)?).ok());
    let paths: BTreeSet<String> = lists.flatten().collect();
    if !paths.is_empty() {
        new.spec
            .labels
            .insert(MODES_LABEL.to_owned(), serde_json::json!(paths).to_string());
    }

    for (kind, files) in [
        (DataKind::Secret, &mut new.secrets),
        (DataKind::Config, &mut new.configs),
    ] {
        for file in files {
            let Some(before) = file_at(old, kind, &file.target) else {
                continue;
            };
            file.target.clone_from(&before.name);
            // The owner of a file that all can read depends on the checkout, and has no effect.
            if file.mode & 0o555 == before.mode & 0o555
                && file.mode & 0o004 != 0
                && file.uid == "0"
                && file.gid == "0"
            {
                (file.uid, file.gid, file.mode) =
                    (before.uid.clone(), before.gid.clone(), before.mode);
            }
        }
    }
}

fn keep_aliases(new: &mut ServiceSpec, old: &ServiceSpec) {
    // Compose 1 gave this name to the container.
    let automatic = format!("{}_1", old.name);
    let names = |aliases: &[String]| {
        aliases
            .iter()
            .chain([&automatic])
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    for network in &mut new.task_template.networks {
        let mut all = old.task_template.networks.iter();
        if let Some(same) = all.find(|other| {
            other.target == network.target && names(&other.aliases) == names(&network.aliases)
        }) {
            network.aliases.clone_from(&same.aliases);
        }
    }
}

/// Returns whether `new` gets the project's edited files in place of their migrated copy `old`.
pub(crate) fn is_superseded(old: &Mount, new: &ServiceSpec) -> bool {
    let has = |mount: &Mount, key: &str| {
        mount
            .volume_options
            .iter()
            .any(|options| options.labels.contains_key(key))
    };
    (has(old, OWN_LABEL) || has(old, CONTENT_LABEL))
        && !has(old, PATH_LABEL)
        && at(mounts(new), &old.target)
            .is_some_and(|mount| mount.kind == "bind" || has(mount, PATH_LABEL))
}

/// Returns the migrated volumes that a service would no longer mount, each with that service.
pub(crate) fn dropped_mounts<'a>(
    desired: &Desired,
    existing: &'a Existing,
) -> Vec<(&'a str, &'a Mount)> {
    let mut dropped = Vec::new();
    for (old, new) in desired
        .specs()
        .filter_map(|new| Some((&existing.service(&new.name)?.spec, new)))
    {
        for mount in Record::of(old)
            .unwrap_or_default()
            .volumes
            .iter()
            .filter_map(|target| at(mounts(old), target))
        {
            if !mount.source.is_empty()
                && !is_superseded(mount, new)
                && mounts(new).iter().all(|other| other.source != mount.source)
            {
                dropped.push((old.name.as_str(), mount));
            }
        }
    }
    dropped
}

/// Fails if the first change of a migrated service removes or empties a variable that is not
/// `unset`. `remedy` says how to do that on purpose, from the service and the variable.
pub fn check_variables(
    desired: &Desired,
    existing: &Existing,
    unset: &[String],
    remedy: fn(&str, &str) -> String,
) -> Result {
    let mut errors = Vec::new();
    for (old, new) in desired
        .specs()
        .filter_map(|new| Some((&existing.service(&new.name)?.spec, new)))
    {
        let Some(record) = Record::of(old).filter(|record| record.is_original) else {
            continue;
        };
        for (key, value) in environment(old)
            .iter()
            .filter_map(|line| line.split_once('='))
            .filter(|(key, _)| record.inherited.iter().all(|other| other != key))
        {
            if !value.is_empty()
                && entry(new, key).is_none_or(str::is_empty)
                && unset.iter().all(|name| name != key)
            {
                errors.push(Error::message(format!("{} would lose {key}, which it had in Docker. Deploy with the same files and variables. If the loss is intended, {}", old.name, remedy(&old.name, key))));
            }
        }
    }
    Error::all(errors)
}

/// The checks of `stack deploy`, which has no flags to accept a loss.
pub fn check_stack(desired: &Desired, existing: &Existing) -> Result {
    if let Some((service, Mount { source, target, .. })) = dropped_mounts(desired, existing).first()
    {
        return Err(Error::message(format!(
            "{service} would no longer mount the migrated volume {source}. Deploy with the same files. If that is intended, first run: shoal service update --mount-rm {target} {service}"
        )));
    }
    check_variables(desired, existing, &[], |service, key| {
        format!("first run: shoal service update --env-rm {key} {service}")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::typed;

    fn deploy(container: &Value) -> (Desired, Existing) {
        let spec = |container: &Value| -> ServiceSpec {
            typed(json!({"Name": "db", "TaskTemplate": {"ContainerSpec": container}}))
        };
        let mut old = spec(&json!({"Env": ["KEY=1"], "Mounts": [
            {"Type": "volume", "Target": "/cache"},
            {"Type": "volume", "Source": "data", "Target": "/data"},
        ]}));
        let record = Record {
            is_original: true,
            volumes: vec!["/data".to_owned()],
            declared: vec!["/cache".to_owned()],
            ..Record::default()
        };
        record.store(&mut old);

        let existing = Existing {
            services: typed(json!([{"Spec": old}])),
            ..Existing::default()
        };
        let mut desired = Desired::default();
        desired.services.push(DesiredService {
            spec: spec(container),
            ..DesiredService::default()
        });
        keep(&mut desired, &existing);
        (desired, existing)
    }

    #[test]
    fn another_spelling_changes_nothing_and_a_loss_is_refused() {
        let data = json!([{"Type": "volume", "Source": "data", "Target": "/data/"}]);
        let (desired, existing) = deploy(&json!({"Env": ["KEY=1"], "Mounts": data}));
        assert_eq!(desired.services[0].spec, existing.services[0].spec);
        check_stack(&desired, &existing).unwrap();

        for (container, remedy) in [
            (json!({"Env": ["KEY=1"]}), "--mount-rm /data"),
            (json!({"Env": ["KEY="], "Mounts": data}), "--env-rm KEY"),
            (json!({"Mounts": data}), "--env-rm KEY"),
        ] {
            let (desired, existing) = deploy(&container);
            let error = check_stack(&desired, &existing).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
