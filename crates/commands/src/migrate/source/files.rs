//! Reads the Compose files that the containers' labels name.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use serde_json::Value;
use shoal_api_types::{
    client::DataKind,
    wire::{DriverConfig, Variable, VariableSpec},
};
use shoal_project::{
    model::stack::Stack,
    text::shell::quote_if_needed,
    translate::{
        after_migration::{build_inputs, source_name},
        migrated::Fingerprint,
        migration_record::file_path,
        paths::{fingerprint, relative},
    },
};

use super::{
    originals::{head, is_committed},
    variables::{self, Containers},
};
use crate::{
    json::text,
    migrate::{
        compose::SERVICE_LABEL,
        definition::{Definition, Written},
        plan,
        protocol::{Survey, is_running, is_task, label},
    },
    stack::compose::{self, Build, FileObject, FileUse, Loaded, Service, Sources},
};

pub(super) fn read_all(survey: &Survey, projects: &[String]) -> BTreeMap<String, Definition> {
    let names = plan::select(survey, projects)
        .unwrap_or_default()
        .into_iter();
    names
        .filter_map(|name| Some((name.clone(), read(survey, &name)?)))
        .collect()
}

fn read(survey: &Survey, name: &str) -> Option<Definition> {
    let mut all = survey.containers_of(name);
    all.retain(|container| !is_task(container));
    all.sort_by_key(|&container| Reverse((is_running(container), text(container, "/Created"))));
    let containers: Containers<'_> = all
        .iter()
        .rev()
        .map(|&container| (label(container, SERVICE_LABEL).replace('.', "-"), container))
        .collect();

    // Compose keeps the labels of a container that a later command, with other files, left alone.
    let load = |sources: &Sources| compose::load_with_notices(sources, Some(name), &drop).ok();
    let mut candidates = all.iter().copied().filter_map(sources_of);
    let newest = candidates.clone().next()?;
    let is_complete = |loaded: Loaded| {
        containers.iter().all(|(key, container)| {
            !is_running(container) || loaded.project.services.0.contains_key(key)
        })
    };
    let mut sources = candidates
        .find(|sources| is_readable(sources) && load(sources).is_some_and(is_complete))
        .unwrap_or(newest);
    let mut definition = Definition {
        directory: sources.project_directory.clone()?,
        commit: head(Path::new(sources.project_directory.as_ref()?)),
        ..Definition::default()
    };

    let first = is_readable(&sources).then(|| load(&sources)).flatten();
    let shell =
        first.map(|first| variables::from_shell(&sources.compose_file, &first, &containers));
    sources.stored = shell
        .iter()
        .flatten()
        .map(|(name, value)| Variable {
            spec: VariableSpec {
                name: name.clone(),
                ..VariableSpec::default()
            },
            value: Some(value.clone()),
            is_empty: value.is_empty(),
            ..Variable::default()
        })
        .collect();
    let Some(loaded) = shell.and_then(|_| load(&sources)) else {
        definition.omitted.push(
            "the variables for its next deployment, because the host lacks its Compose files"
                .to_owned(),
        );
        definition.flags = flags(&sources, &BTreeSet::new());
        return Some(definition);
    };

    let env_files: Vec<_> = sources
        .env_file
        .iter()
        .map(|file| env_file_name(file, &loaded.directory))
        .collect();
    definition.variables = variables::to_store(&loaded, &env_files, &containers);
    for (key, service) in &loaded.project.services.0 {
        if let Some(container) = containers.get(key) {
            definition.services.insert(
                key.clone(),
                written(&loaded, &sources, service, survey.image_of(container)),
            );
        }
    }
    // A checkout may lack a file that gives nothing to these services.
    sources.env_file.retain(|file| {
        is_committed(Path::new(file))
            || definition
                .variables
                .iter()
                .any(|variable| variable.spec.file == env_file_name(file, &loaded.directory))
    });
    definition.flags = flags(&sources, &profiles(&loaded, &containers));
    Some(definition)
}

fn sources_of(container: &Value) -> Option<Sources> {
    let of_project = |key: &str| label(container, &format!("com.docker.compose.project.{key}"));
    let directory = of_project("working_dir");
    let paths = |key: &str| {
        let names = of_project(key)
            .split(',')
            .filter(|name| !matches!(*name, "" | "-"));
        names
            .map(|name| {
                path_clean::clean(Path::new(directory).join(name))
                    .display()
                    .to_string()
            })
            .collect::<Vec<_>>()
    };

    let mut sources = Sources::files(paths("config_files")).with_all_profiles();
    sources.env_file = paths("environment_file");
    sources.project_directory = Some(directory.to_owned());
    (directory.starts_with('/') && !sources.compose_file.is_empty()).then_some(sources)
}

/// A name such as `/dev/stdin` would consume the client's requests.
fn is_readable(sources: &Sources) -> bool {
    !sources.has_pipe()
        && sources
            .compose_file
            .iter()
            .all(|file| Path::new(file).is_file())
}

fn env_file_name(file: &str, directory: &Path) -> String {
    let path = Path::new(file);
    path.strip_prefix(directory)
        .unwrap_or(path)
        .display()
        .to_string()
}

fn flags(sources: &Sources, profiles: &BTreeSet<&str>) -> String {
    let directory = Path::new(sources.project_directory.as_deref().unwrap_or_default());
    let mut flags = Vec::new();
    if Path::new(&sources.compose_file[0]).parent() != Some(directory) {
        flags.push(("--project-directory", ".".to_owned()));
    }
    for file in &sources.compose_file {
        flags.push((
            "-f",
            relative(Path::new(file), directory)
                .trim_start_matches("./")
                .to_owned(),
        ));
    }
    flags.extend(
        sources
            .env_file
            .iter()
            .map(|file| ("--env-file", env_file_name(file, directory))),
    );
    flags.extend(
        profiles
            .iter()
            .map(|name| ("--profile", (*name).to_owned())),
    );

    let words = flags
        .iter()
        .flat_map(|(flag, value)| [format!(" {flag} "), quote_if_needed(value)]);
    words.collect()
}

/// Compose records no profiles. Returns those that cover the running services, and add none.
fn profiles<'a>(loaded: &'a Loaded, containers: &Containers<'_>) -> BTreeSet<&'a str> {
    let services = &loaded.project.services.0;
    let adds_none = |profile: &&String| {
        services.iter().all(|(key, service)| {
            containers.contains_key(key) || !service.profiles.contains(*profile)
        })
    };
    let running = services
        .iter()
        .filter(|(key, _)| containers.get(*key).copied().is_some_and(is_running));
    running
        .filter_map(|(_, service)| service.profiles.iter().find(adds_none))
        .map(String::as_str)
        .collect()
}

fn written(loaded: &Loaded, sources: &Sources, service: &Service, image: &Value) -> Written {
    let fields = [
        ("Cmd", service.command.0.is_empty()),
        ("Entrypoint", service.entrypoint.0.is_empty()),
        ("User", service.user.is_empty()),
        ("WorkingDir", service.working_dir.is_empty()),
        ("StopSignal", service.stop_signal.is_empty()),
        ("Healthcheck", service.healthcheck.is_none()),
    ];
    let names = |kind, uses: &[FileUse], objects: &BTreeMap<String, FileObject>| {
        let files = Stack(&loaded.name)
            .file_references("", uses, objects)
            .unwrap_or_default();
        files
            .into_iter()
            .map(|file| (file_path(kind, &file.target), (file.source, file.target)))
            .collect::<BTreeMap<_, _>>()
    };
    let built = text(image, "/Created")
        .parse::<jiff::Timestamp>()
        .unwrap_or_default();
    let is_older = |found: &Fingerprint| {
        found.changed <= (built.as_second(), i64::from(built.subsec_nanosecond()))
    };
    let files = sources
        .compose_file
        .iter()
        .map(Path::new)
        .chain(loaded.report.env_files.iter().map(PathBuf::as_path));
    let is_current = files.filter_map(fingerprint).all(|file| is_older(&file));
    let build = &service.build.0;
    let has_settings = *build
        != Build {
            context: build.context.clone(),
            ..Build::default()
        };
    let inputs = build_inputs(loaded, build)
        .filter(|inputs| is_older(inputs) && (is_current || !has_settings));

    let entries = &service.environment.0;
    Written {
        fields: fields
            .iter()
            .filter(|(_, is_empty)| !is_empty)
            .map(|(field, _)| (*field).to_owned())
            .collect(),
        variables: entries.keys().cloned().collect(),
        labels: service.labels.keys().cloned().collect(),
        unset: entries
            .iter()
            .filter(|(_, value)| value.is_none())
            .map(|(key, _)| key.clone())
            .collect(),
        links: service
            .links
            .0
            .iter()
            .filter_map(|link| link.rsplit(':').next())
            .map(str::to_owned)
            .collect(),
        sources: loaded
            .project
            .secrets
            .values()
            .chain(loaded.project.configs.values())
            .filter_map(source_name)
            .collect(),
        never_restarts: service.restart == "no",
        logging: service.logging.0.clone().map(|logging| DriverConfig {
            name: logging.driver,
            options: logging.options,
        }),
        secrets: names(
            DataKind::Secret,
            &service.secrets.0,
            &loaded.project.secrets,
        ),
        configs: names(
            DataKind::Config,
            &service.configs.0,
            &loaded.project.configs,
        ),
        build: inputs.map(|inputs| inputs.text),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::{
        migrate::{plan, source::variables},
        stack::compose,
    };

    const BASE: &str = "services:
  web:
    image: app:${APP_TAG:-dev}
    profiles: [all, site]
    ports: [{host_ip: 127.0.0.1, published: '${APP_PORT:?}', target: 80}]
    env_file: web.env
    environment: {URL: 'pg://${DB_USER}:${DB_PASS}@db', MODE: '${APP_MODE}', LEVEL: '${APP_LEVEL:-1}'}
  tool: {image: app, profiles: [all]}
  seed: {image: 'app:${APP_TAG}', environment: [DB_USER]}
";

    #[test]
    fn the_plan_marks_a_password_in_a_command_as_plain() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("compose.yaml");
        fs::write(
            &file,
            "services: {web: {image: app, command: 'run $DB_PASS', environment: [KEY=$APP_KEY]}}",
        )
        .unwrap();
        fs::write(root.path().join(".env"), "APP_KEY=k\nDB_PASS=p").unwrap();

        let loaded = compose::load_project(&Sources::of(&file), Some("s")).unwrap();
        let stored = variables::to_store(&loaded, &[], &Containers::new());
        let names: Vec<_> = stored.iter().map(plan::variable_name).collect();
        assert_eq!(names, ["APP_KEY", "DB_PASS (plain)"]);
    }

    #[test]
    fn build_settings_that_are_newer_than_the_image_do_not_count_as_built() {
        let root = tempfile::tempdir().unwrap();
        let (context, file) = (root.path().join("app"), root.path().join("compose.yaml"));
        fs::create_dir(&context).unwrap();
        fs::write(context.join("Dockerfile"), "FROM scratch").unwrap();
        let changed = fingerprint(&context).unwrap().changed;
        while fingerprint(&file).is_none_or(|found| found.changed <= changed) {
            fs::write(
                &file,
                "services: {a: {build: ./app}, b: {build: {context: ./app, args: [V=2]}}}",
            )
            .unwrap();
        }

        let sources = Sources::of(&file);
        let loaded = compose::load_project(&sources, Some("s")).unwrap();
        let built = |(seconds, nanos): (i64, i64)| {
            let time = jiff::Timestamp::new(seconds, nanos.try_into().unwrap()).unwrap();
            let image = json!({"Created": time.to_string()});
            ["a", "b"].map(|key| {
                written(&loaded, &sources, &loaded.project.services.0[key], &image)
                    .build
                    .is_some()
            })
        };
        assert_eq!(built(changed), [true, false]);
        assert_eq!(built(fingerprint(&file).unwrap().changed), [true, true]);
    }

    #[test]
    fn the_command_and_the_variables_reproduce_the_containers() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("ops")).unwrap();
        for (name, text) in [
            ("ops/base.yaml", BASE),
            (
                "my prod.yaml",
                "services: {web: {environment: [MODE=live, APP_KEY]}}",
            ),
            ("prod.env", "DB_USER=ann\nUNUSED=1"),
            ("web.env", "TOKEN=edited"),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let mut survey = json!({"containers": [{
            "State": {"Running": true},
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "81"}]}},
            "Config": {
                "Image": "app:v2",
                "Env": ["URL=pg://ann:p@s:s@db", "MODE=live", "LEVEL=1", "APP_KEY=k", "TOKEN=t"],
                "Labels": {
                    "com.docker.compose.project": "shop",
                    "com.docker.compose.project.working_dir": directory.path(),
                    "com.docker.compose.project.config_files": "ops/base.yaml,my prod.yaml",
                    "com.docker.compose.project.environment_file": "prod.env",
                    "com.docker.compose.service": "web",
                    "com.docker.compose.oneoff": "False",
                },
            },
        }]});

        let mut outdated = survey["containers"][0].clone();
        outdated["State"] = json!({});
        outdated["Config"]["Image"] = json!("app:v1");
        outdated["Config"]["Env"] = json!(["DB_USER=bob"]);
        outdated["Config"]["Labels"][SERVICE_LABEL] = json!("seed");
        survey["containers"].as_array_mut().unwrap().push(outdated);

        let found = read(&serde_json::from_value(survey).unwrap(), "shop").unwrap();
        assert_eq!(
            found.flags,
            " --project-directory . -f ops/base.yaml -f 'my prod.yaml' --env-file prod.env --profile site"
        );
        let variables = found
            .variables
            .into_iter()
            .map(|change| format!("{}={}", change.spec.name, change.value.unwrap().0));
        assert_eq!(
            variables.collect::<Vec<_>>().join(" "),
            "APP_KEY=k APP_PORT=81 APP_TAG=v2 DB_PASS=p@s:s DB_USER=ann TOKEN=t"
        );
    }
}
