//! Keeps what `shoal migrate` has brought from Docker: built images, secrets, data and variables.

use std::path::Path;

use shoal_api_types::client::DataKind;
use shoal_compose::{
    Build, FileObject, Loaded,
    stored::{file_name, is_local},
    variables::{find, uses::environment},
};
use shoal_image_name::digest::Digest;

use super::{
    migrated::Fingerprint,
    migration_record::{self, Record},
    paths::content::fingerprint,
};
use crate::model::{existing::Existing, options::ImageOptions, spec::IMAGE, stack::Stack};

/// Describes the inputs of a build, if they are all known.
pub fn build_inputs(loaded: &Loaded, build: &Build) -> Option<Fingerprint> {
    let directory = loaded.directory.join(&build.context);
    if *build == Build::default()
        || !directory.is_dir()
        || !build.additional_contexts.is_empty()
        || build.no_cache
        || build.pull
    {
        return None;
    }

    let context = fingerprint(&directory)?;
    let name = if build.dockerfile.is_empty() {
        "Dockerfile"
    } else {
        &build.dockerfile
    };
    let file = fingerprint(&directory.join(name))?;
    let arguments: Vec<_> = build
        .args
        .0
        .iter()
        .map(|(name, value)| (name, value.clone().or_else(|| loaded.variable(name))))
        .collect();
    let all = serde_json::json!([
        context.text,
        file.text,
        arguments,
        build.target,
        build.labels,
        build.dockerfile_inline
    ]);
    Some(Fingerprint {
        text: Digest::of(all.to_string().as_bytes()).hex().to_owned(),
        changed: context.changed.max(file.changed),
    })
}

/// Returns the name of the file or variable with the content of a secret or config.
pub fn source_name(object: &FileObject) -> Option<String> {
    [&object.file, &object.environment]
        .into_iter()
        .find_map(|source| Path::new(source).file_name()?.to_str().map(str::to_owned))
}

/// Skips the builds whose image Docker has made from the same inputs, and keeps the secrets and
/// configs that only the Docker host had.
pub fn reuse(loaded: &mut Loaded, stack: &Stack<'_>, existing: &Existing, options: ImageOptions) {
    let mut kept = Vec::new();
    for old in existing.services.iter().map(|old| &old.spec) {
        let key = old.name.strip_prefix(&stack.scope("")).unwrap_or_default();
        let (Some(record), Some(service)) = (Record::of(old), loaded.project.services.0.get(key))
        else {
            continue;
        };

        let mut service = service.clone();
        if record.build.is_some()
            && !options.pull
            && !options.no_cache
            && old.labels.get(IMAGE) == Some(&service.image)
            && record.build == build_inputs(loaded, &service.build.0).map(|inputs| inputs.text)
        {
            service.build.0 = Build::default();
            loaded.report.notices.push(format!("{key} keeps its migrated image, because its build is unchanged (--no-cache builds it)"));
        }

        // A line such as `COMPOSE_PROJECT_NAME` in an env file cannot be stored.
        let missing = &loaded.report.variables.missing;
        if service
            .env_file
            .iter()
            .any(|file| missing.contains_key(&file_name(&file.path)))
        {
            let entries = environment(old)
                .iter()
                .filter_map(|entry| entry.split_once('='));
            for (name, value) in entries.filter(|(name, _)| is_local(name)) {
                service
                    .environment
                    .0
                    .entry(name.to_owned())
                    .or_insert_with(|| Some(value.to_owned()));
            }
        }

        for (kind, uses, objects) in [
            (
                DataKind::Secret,
                &mut service.secrets.0,
                &loaded.project.secrets,
            ),
            (
                DataKind::Config,
                &mut service.configs.0,
                &loaded.project.configs,
            ),
        ] {
            for used in uses {
                let (Some(object), Some(file)) = (
                    objects.get(&used.source),
                    migration_record::file_at(old, kind, used.target()),
                ) else {
                    continue;
                };
                let name = stack.name(&object.name, &used.source);
                let is_missing = match object.environment.as_str() {
                    "" => !object.file.is_empty() && !Path::new(&object.file).exists(),
                    variable => {
                        loaded.variable(variable).is_none()
                            && find(loaded.stored(), key, variable).is_none()
                    }
                };
                let is_migrated =
                    source_name(object).is_some_and(|name| record.sources.contains(&name));
                if is_missing && is_migrated && existing.data(kind, &name).is_some() {
                    if used.mode.is_none() && used.uid.is_empty() && used.gid.is_empty() {
                        (used.uid, used.gid, used.mode) =
                            (file.uid.clone(), file.gid.clone(), Some(file.mode));
                    }
                    kept.push((kind, used.source.clone(), name));
                }
            }
        }
        loaded.project.services.0.insert(key.to_owned(), service);
    }

    for (kind, key, name) in kept {
        let objects = match kind {
            DataKind::Secret => &mut loaded.project.secrets,
            DataKind::Config => &mut loaded.project.configs,
        };
        if !std::mem::replace(&mut objects.entry(key).or_default().external.external, true) {
            loaded.report.notices.push(format!(
                "The {} {name} keeps its content, because this machine lacks its source",
                kind.singular()
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use shoal_compose::{Sources, load_project};

    use super::*;
    use crate::{
        model::{
            hazard::{Hazard, Kind},
            options::ImageOptions,
        },
        plan::migrated::advise,
    };

    #[test]
    fn only_the_migrated_source_of_a_secret_may_be_missing() {
        let task = json!({"ContainerSpec": {"Secrets": [{"File": {"Name": "key"}}]}});
        let mut existing = Existing {
            services: from_value(json!([{"Spec": {"Name": "s_web", "TaskTemplate": task}}]))
                .unwrap(),
            secrets: from_value(json!([{"Spec": {"Name": "s_key"}}])).unwrap(),
            ..Existing::default()
        };
        let record = Record {
            sources: vec!["key.txt".to_owned()],
            ..Record::default()
        };
        record.store(&mut existing.services[0].spec);

        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("compose.yaml");
        for (source, is_kept) in [("./key.txt", true), ("./typo.txt", false)] {
            let project = json!({
                "services": {"web": {"image": "app", "secrets": ["key"]}},
                "secrets": {"key": {"file": source}},
            });
            std::fs::write(&file, format!("{project:#}")).unwrap();
            let mut loaded = load_project(&Sources::of(&file), Some("s")).unwrap();

            reuse(&mut loaded, &Stack("s"), &existing, ImageOptions::default());
            assert_eq!(loaded.project.secrets["key"].external.external, is_kept);
        }
    }

    #[test]
    fn exposing_a_migrated_service_names_the_recorded_command() {
        let mut existing = Existing {
            services: from_value(json!([{"Spec": {"Name": "s_db"}}])).unwrap(),
            ..Existing::default()
        };
        let mut hazard = Hazard::new(Kind::Expose, "s_db:5432", "s_db", "open");
        advise(&mut hazard, &existing);
        assert_eq!(hazard.text, "open");

        let record = Record {
            advice: "-f prod.yaml".to_owned(),
            ..Record::default()
        };
        record.store(&mut existing.services[0].spec);
        advise(&mut hazard, &existing);
        assert!(hazard.text.ends_with("-f prod.yaml"), "{}", hazard.text);
    }
}
