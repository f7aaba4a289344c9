//! Keeps production's secrets, data and routes out of the other environments.
//!
//! The project is loaded a second time, as production. What both would use is an error, unless the
//! environment lists it under `shared`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_api_types::convert::{options, traefik};
use shoal_image_name::pattern::Ignored;
use shoal_types::spec::Route;

use super::KEY;
use crate::{Build, Loaded, Sources, error::Result, input_files, is_user_defined, load};

/// Something outside the stack's own namespace.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    /// An env file or the file of a secret.
    File(PathBuf),
    /// A kind, such as `volume`, and a name.
    Named(&'static str, String),
}

/// Resources, each with the path of a key that uses it.
type Uses = BTreeMap<Resource, Vec<String>>;

/// Adds an error to the report for everything that the project would share with production.
pub(crate) fn check(sources: &Sources, loaded: &mut Loaded) -> Result {
    let Some(chosen) = &sources.chosen else {
        warn_of_default_file(sources, loaded);
        return Ok(());
    };
    let Some((files, stack)) = &chosen.production else {
        return Ok(());
    };

    // Its errors do not matter: a machine that deploys previews lacks production's variables.
    let production = load(files, stack, true)?;
    let theirs = uses(&production, stack);
    let mut ours = uses(loaded, &loaded.name);
    for resource in theirs.keys() {
        if let Resource::File(file) = resource
            && let Some(path) = copied_by(loaded, file)
        {
            ours.entry(Resource::File(file.clone())).or_insert(path);
        }
    }
    ours.retain(|resource, _| theirs.contains_key(resource));
    for name in loaded.environment.exported_from(&production.environment) {
        ours.insert(Resource::Named("variable", name), Vec::new());
    }

    let (environment, directory) = (&chosen.name, real(&loaded.directory));
    let is_shared = |name: &str| {
        chosen
            .definition
            .shared
            .iter()
            .any(|item| item.trim_start_matches("./") == name)
    };
    for mount in production
        .project
        .services
        .0
        .values()
        .flat_map(|service| &service.volumes.0)
    {
        let source = path_clean::clean(&mount.source);
        let name = slashes(source.strip_prefix(&loaded.directory).unwrap_or(&source));
        if is_local(&production, &mount.source) && !mount.read_only && !is_shared(&name) {
            let message = format!(
                "{environment} would write to production's path ./{name}. Use a named volume, add :ro, or add ./{name} to {KEY}.{environment}.shared"
            );
            loaded
                .report
                .production_paths
                .insert(source.to_string_lossy().into_owned(), message);
        }
    }

    for (resource, path) in ours {
        let (kind, name) = match resource {
            Resource::Named(kind, name) => (kind, name),
            Resource::File(file) => (
                "file",
                slashes(file.strip_prefix(&directory).unwrap_or(&file)),
            ),
        };
        // With the same stack name on another cluster, all default names are the same.
        if is_shared(&name)
            || (loaded.name == *stack && kind != "file" && name.starts_with(&format!("{stack}_")))
        {
            continue;
        }

        let mut path: Vec<&str> = path.iter().map(String::as_str).collect();
        let fix = match path.as_slice() {
            ["services", _, "build"] => "List it in .dockerignore",
            _ if kind == "variable" => "Unset it in this shell",
            _ => "Give the environment its own",
        };
        if path.is_empty() {
            path = vec![KEY, environment];
        }
        loaded.report.problem(&path, format!(
            "{environment} would get production's {kind} {name}. {fix}, or add {name} to {KEY}.{environment}.shared"
        ));
    }

    if !loaded
        .report
        .env_files
        .iter()
        .any(|file| production.report.env_files.contains(file))
    {
        for name in loaded.environment.same_secrets(&production.environment) {
            if !is_shared(&name) {
                let message = format!(
                    "has the same value in {environment} as in production. If that is intended, add it to {KEY}.{environment}.shared"
                );
                loaded.report.warning("WARNING", &name, &message, 0);
            }
        }
    }
    Ok(())
}

/// As in Compose, `--env-file` does not replace a service's `env_file`.
fn warn_of_default_file(sources: &Sources, loaded: &mut Loaded) {
    let default = real(&loaded.directory.join(".env"));
    let is_given = sources
        .env_file
        .iter()
        .any(|file| real(Path::new(file)) == default);
    let is_read = loaded
        .report
        .env_files
        .iter()
        .any(|file| real(file) == default);
    if is_read && !is_given && !sources.env_file.is_empty() && default.is_file() {
        let message = format!(
            "does not replace env_file: .env, so the services still get the variables and secrets in .env. To replace it, define the environment under {KEY} and pass --env"
        );
        loaded.report.warning("WARNING", "--env-file", &message, 0);
        loaded.report.unreplaced_env_file = Some(default);
    }
}

fn uses(loaded: &Loaded, stack: &str) -> Uses {
    let (project, mut uses) = (&loaded.project, Uses::new());
    let mut add = |resource, path: &[&str]| {
        uses.insert(resource, path.iter().copied().map(str::to_owned).collect());
    };
    let named = |kind, key: &str, name: &str| match name {
        "" => Resource::Named(kind, format!("{stack}_{key}")),
        name => Resource::Named(kind, name.to_owned()),
    };

    for file in &loaded.report.env_files {
        add(Resource::File(real(file)), &[]);
    }
    for (key, secret) in &project.secrets {
        add(named("secret", key, &secret.name), &["secrets", key]);
        if !secret.file.is_empty() {
            add(
                Resource::File(real(Path::new(&secret.file))),
                &["secrets", key],
            );
        }
    }
    for (key, config) in &project.configs {
        add(named("config", key, &config.name), &["configs", key]);
    }
    for (key, volume) in &project.volumes {
        add(named("volume", key, &volume.name), &["volumes", key]);
        if let Some(device) = volume
            .driver_opts
            .get("device")
            .filter(|device| device.contains('/'))
        {
            add(Resource::Named("device", device.clone()), &["volumes", key]);
        }
    }
    add(named("network", "default", ""), &[]);
    for (key, network) in project
        .networks
        .iter()
        .filter(|(_, network)| is_user_defined(&network.name))
    {
        add(named("network", key, &network.name), &["networks", key]);
    }

    for (key, service) in &project.services.0 {
        let mut routes: Vec<Route> = service
            .routes
            .0
            .iter()
            .filter_map(|text| Route::parse("", text).ok())
            .collect();
        let mut hosts = Vec::new();
        for labels in [&service.labels, &service.deploy.labels] {
            routes.extend(options::routes(labels).unwrap_or_default());
            hosts.extend(traefik::hosts(labels));
        }
        for host in routes.into_iter().map(|route| route.host).chain(hosts) {
            add(
                Resource::Named("host", host),
                &["services", key, "x-routes"],
            );
        }

        for mount in &service.volumes.0 {
            if mount.kind == "bind" && !mount.read_only && !is_local(loaded, &mount.source) {
                add(
                    Resource::Named("path", mount.source.clone()),
                    &["services", key, "volumes"],
                );
            }
        }
    }
    uses
}

/// Returns whether a mount's source is on this machine, so that stacks usually get copies.
fn is_local(loaded: &Loaded, source: &str) -> bool {
    loaded.report.relative_sources.contains(source)
        || loaded.report.pwd_sources.contains_key(source)
}

/// Returns the key of a config, mount or build that sends `file` to the cluster.
fn copied_by(loaded: &Loaded, file: &Path) -> Option<Vec<String>> {
    let contains = |source: &str| !source.is_empty() && file.starts_with(real(Path::new(source)));
    if !file.is_file() {
        return None;
    }
    if let Some((key, _)) = loaded
        .project
        .configs
        .iter()
        .find(|(_, config)| contains(&config.file))
    {
        return Some(vec!["configs".to_owned(), key.clone()]);
    }

    loaded
        .project
        .services
        .0
        .iter()
        .find_map(|(name, service)| {
            let mut mounts = service.volumes.0.iter();
            let key =
                if mounts.any(|mount| is_local(loaded, &mount.source) && contains(&mount.source)) {
                    "volumes"
                } else if builds_with(&service.build.0, &loaded.directory, file) {
                    "build"
                } else {
                    return None;
                };
            Some(vec!["services".to_owned(), name.clone(), key.to_owned()])
        })
}

/// Returns whether a Dockerfile copies `file` or a directory around it, as `COPY . .` does.
fn builds_with(build: &Build, directory: &Path, file: &Path) -> bool {
    let context = real(&directory.join(&build.context));
    let Some(relative) = file
        .strip_prefix(&context)
        .ok()
        .filter(|_| *build != Build::default())
    else {
        return false;
    };
    let relative = slashes(relative);
    let read = |name: &str| input_files::read_file(&context.join(name)).ok();
    let is_listed =
        |patterns: &str| Ignored::parse(patterns).is_ok_and(|list| list.has(relative.as_bytes()));

    let name = if build.dockerfile.is_empty() {
        "Dockerfile"
    } else {
        &build.dockerfile
    };
    let ignored = read(&format!("{name}.dockerignore")).or_else(|| read(".dockerignore"));
    if ignored.is_some_and(|patterns| is_listed(&patterns)) {
        return false;
    }

    let text = build
        .dockerfile_inline
        .clone()
        .or_else(|| read(name))
        .unwrap_or_default();
    text.replace('\r', "")
        .replace("\\\n", " ")
        .lines()
        .any(|line| {
            let words: Vec<&str> = line
                .split([' ', '\t', '[', ']', '"', ','])
                .filter(|word| !word.is_empty())
                .collect();
            let [verb, sources @ .., _] = words.as_slice() else {
                return false;
            };
            matches!(verb.to_uppercase().as_str(), "COPY" | "ADD")
                && !line.contains("--from=")
                && sources
                    .iter()
                    .any(|source| source.trim_matches(['.', '/']).is_empty() || is_listed(source))
        })
}

/// Resolves symbolic links, so that a second name does not hide a file.
fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn slashes(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "/")
}
