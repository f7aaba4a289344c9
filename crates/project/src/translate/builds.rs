//! Builds a project's images on the manager, and pins the services to them.

use std::path::Path;

use shoal_compose::{Build, Loaded};
use shoal_image_name::dockerfile::{IMAGE_SCHEME, is_remote};

use crate::{
    error::{Error, Result},
    model::{build::BuildSpec, options::ImageOptions},
};

pub struct Request {
    /// The service's key in the Compose file.
    pub service: String,
    /// The service's image as it is written in its spec.
    pub image: String,
    pub args: BuildSpec,

    /// The file sets `pull` or `no_cache`.
    pub is_always_built: bool,
    /// The build may run beside the one before it, and beside those that may run beside that.
    pub is_concurrent: bool,
}

pub(crate) fn has_builds(loaded: &Loaded) -> bool {
    let mut services = loaded.project.services.0.values();
    services.any(|service| service.build.0 != Build::default())
}

/// Returns the builds of the project, and adds their errors to its report.
pub(crate) fn requests(loaded: &mut Loaded, options: ImageOptions) -> Vec<Request> {
    let mut requests: Vec<Request> = Vec::new();
    for (name, service) in loaded.project.services.0.clone() {
        let build = service.build.0;
        if build == Build::default() {
            continue;
        }

        // Services that share an anchor need only one build, unless another build has their tag.
        let all = loaded.project.services.0.values();
        let is_repeated = requests
            .iter()
            .any(|earlier| earlier.image == service.image)
            && all
                .filter(|other| other.build.0 != Build::default())
                .filter(|other| {
                    other.image.trim_end_matches(":latest")
                        == service.image.trim_end_matches(":latest")
                })
                .all(|other| other.build.0 == build && other.platform == service.platform);
        if is_repeated {
            continue;
        }

        match request(loaded, &build, options) {
            Ok(mut args) => {
                args.tag.push(service.image.clone());
                requests.push(Request {
                    service: name,
                    image: service.image,
                    args,
                    is_always_built: build.pull || build.no_cache,
                    is_concurrent: false,
                });
            }
            Err(error) => loaded.report.problem(&["services", &name, "build"], error),
        }
    }
    requests
}

/// Returns the valid builds of the inactive profiles. A base image is often in one, so that it is
/// not started.
pub(crate) fn of_inactive(loaded: &Loaded, options: ImageOptions) -> Vec<Request> {
    let services = loaded.inactive.iter();
    let services = services.filter(|(_, own)| own.build.0 != Build::default());
    let requests = services.filter_map(|(name, service)| {
        let mut args = request(loaded, &service.build.0, options).ok()?;
        let image = match service.image.as_str() {
            "" => default_image(&loaded.name, name),
            image => image.to_owned(),
        };
        args.tag.push(image.clone());
        Some(Request {
            service: name.clone(),
            image,
            args,
            is_always_built: false,
            is_concurrent: false,
        })
    });
    requests.collect()
}

/// Returns the name of the image that a service without `image` builds.
pub(crate) fn default_image(project: &str, service: &str) -> String {
    format!("{project}-{service}").to_lowercase()
}

fn request(loaded: &Loaded, build: &Build, options: ImageOptions) -> Result<BuildSpec> {
    let context = match build.context.as_str() {
        "" => loaded.directory.to_string_lossy().into_owned(),
        context => context.to_owned(),
    };
    let mut file = (!build.dockerfile.is_empty()).then(|| build.dockerfile.clone().into());
    if !is_remote(&context) {
        let directory = Path::new(&context);
        if !directory.is_dir() {
            return Err(Error::message(format!(
                "the context {context} is not a directory; it is relative to the Compose file"
            )));
        }
        let names = match build.dockerfile.as_str() {
            "" => ["Dockerfile", "dockerfile"],
            name => [name; 2],
        };
        let mut paths = names.into_iter().map(|name| directory.join(name));
        file = paths.find(|path| path.is_file());
        if file.is_none() && build.dockerfile_inline.is_none() {
            return Err(Error::message(format!(
                "{context} has no file {}; create it, or set build.dockerfile to a path relative to the context",
                names[0]
            )));
        }
    }
    let mut secrets = std::collections::HashMap::new();
    for used in &build.secrets.0 {
        let source = &used.source;
        let object = loaded.project.secrets.get(source);
        let Some(object) = object.filter(|object| !object.external.external) else {
            return Err(Error::message(format!(
                "the secret {source} needs a file or environment in the top-level secrets section"
            )));
        };
        secrets.insert(used.target().to_owned(), loaded.content(object)?);
    }
    let contexts = build.additional_contexts.iter().map(|(name, source)| {
        let Some(key) = source.strip_prefix("service:") else {
            return Ok(format!("{name}={source}"));
        };
        match loaded.project.services.0.get(&key.replace('.', "-")) {
            Some(service) => Ok(format!("{name}={IMAGE_SCHEME}{}", service.image)),
            None => Err(Error::message(format!(
                "the additional context {source} is not a service of this deployment; correct the name, or enable its profile"
            ))),
        }
    });
    let pair = |(name, value): (&String, &String)| format!("{name}={value}");
    let arguments = build.args.0.iter().filter_map(|(name, value)| {
        let value = value.clone().or_else(|| loaded.variable(name))?;
        Some(format!("{name}={value}"))
    });
    let host_network = (build.network == "host").then(|| "network.host".to_owned());
    let args = BuildSpec {
        add_host: build.extra_hosts.clone(),
        // As in Compose, the file's own request for the host's network is the permission.
        allow: host_network.into_iter().collect(),
        build_arg: arguments.collect(),
        build_context: contexts.collect::<Result<_>>()?,
        cache_from: build.cache_from.clone(),
        file,
        label: build.labels.iter().map(pair).collect(),
        network: build.network.clone(),
        no_cache: build.no_cache || options.no_cache,
        quiet: options.quiet,
        dockerfile: build.dockerfile_inline.clone(),
        secrets,
        pull: build.pull || options.pull,
        ssh: build.ssh.iter().map(pair).collect(),
        target: build.target.clone(),
        path: context,
        ..BuildSpec::default()
    };
    Ok(args)
}

/// Removes the secrets that only builds use, so that they are not stored in the cluster.
pub(crate) fn drop_build_secrets(loaded: &mut Loaded) {
    let services = &loaded.project.services.0;
    loaded.project.secrets.retain(|name, _| {
        let (mut at_run_time, mut at_build_time) = (false, false);
        for service in services.values() {
            at_run_time |= service.secrets.0.iter().any(|used| used.source == *name);
            at_build_time |= service
                .build
                .0
                .secrets
                .0
                .iter()
                .any(|used| used.source == *name);
        }
        at_run_time || !at_build_time
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::options::ImageOptions, tests::load};

    #[test]
    fn identical_builds_of_one_tag_run_once() {
        let text = "services:
  a: {image: x, build: .}
  b: {image: x, build: .}
  c: {image: z, build: .}
  d: {image: z, build: .}
  e: {image: z, build: {target: other}}
";
        let (_root, mut loaded) = load(&[("compose.yaml", text), ("Dockerfile", "FROM scratch")]);
        let options = ImageOptions {
            no_cache: true,
            pull: false,
            quiet: false,
        };

        let builds = requests(&mut loaded, options);
        let services: Vec<_> = builds.iter().map(|build| &*build.service).collect();
        assert_eq!(services, ["a", "c", "d", "e"]);
    }
}
