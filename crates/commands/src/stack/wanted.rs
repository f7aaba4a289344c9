//! Everything that a project's files make of a stack, before anything is asked of the cluster.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_types::spec::Constraint;

use super::{
    compose::{FileObject, Idle, Loaded, Service},
    convert::{Stack, Wrong},
};
use crate::{
    error::Result,
    error_hints,
    json::text,
    opts::{FileReference, reference::Reference},
    service::References,
};

/// What a stack is to have, in the API's words.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) networks: Vec<Value>,
    /// Names of networks that must be there.
    pub(super) external: Vec<String>,
    pub(super) secrets: Vec<Value>,
    pub(super) configs: Vec<Value>,
    pub(super) services: Vec<WantedService>,
}

/// A service. The cluster wants ids beside the names of what it uses.
#[derive(Debug)]
pub(super) struct WantedService {
    pub(super) spec: Value,
    pub(super) secrets: Vec<FileReference>,
    pub(super) configs: Vec<FileReference>,
}

impl Wanted {
    /// Fails with all that is wrong with any of it.
    pub(super) fn of(loaded: &mut Loaded, stack: &Stack<'_>) -> Result<Self> {
        let mut wanted = Self::default();
        (wanted.networks, wanted.external) = stack.networks(&loaded.project);
        wanted.secrets = objects(loaded, stack, "secrets");
        wanted.configs = objects(loaded, stack, "configs");
        let project = loaded.project.clone();
        for (name, service) in &project.services.0 {
            let mut wrong = Wrong::default();
            wrong.take("image", image_fault(service).map_or(Ok(()), Err));
            for text in &service.deploy.placement.constraints {
                let checked = Constraint::check(text).map_err(|error| error.to_string());
                wrong.take("deploy.placement.constraints", checked);
            }
            let secrets = stack.file_references("secret", &service.secrets.0, &project.secrets.0);
            let configs = stack.file_references("config", &service.configs.0, &project.configs.0);
            let (secrets, configs) = (
                wrong.take("secrets", secrets),
                wrong.take("configs", configs),
            );
            match stack.service(name, service, &project) {
                Ok(spec) => {
                    // The cluster would say the same, but of the first service only, and after it has made others.
                    if wrong.0.is_empty()
                        && let Err(why) = shoal_api_types::convert::kept_spec(&spec)
                    {
                        let hint = error_hints::for_code(why.code());
                        wrong
                            .0
                            .push((key_of(why.field()).to_owned(), format!("{why}{hint}")));
                    }
                    wanted.services.push(WantedService {
                        spec,
                        secrets,
                        configs,
                    });
                }
                Err(more) => wrong.0.extend(more.0),
            }
            for (field, why) in wrong.0 {
                let mut path = vec!["services", name.as_str()];
                path.extend(field.split('.').filter(|part| !part.is_empty()));
                loaded.report.problem(&path, why);
            }
        }
        loaded.report.check()?;
        Ok(wanted)
    }
}

impl Wanted {
    /// Names of the secrets or configs that services use and that are not made with the stack.
    pub(super) fn external_files(&self, kind: References) -> BTreeSet<&str> {
        let made = match kind {
            References::Secrets => &self.secrets,
            References::Configs => &self.configs,
        };
        let used = self.services.iter().flat_map(|service| match kind {
            References::Secrets => &service.secrets,
            References::Configs => &service.configs,
        });
        let is_made = |name: &str| made.iter().any(|spec| text(spec, "/Name") == name);
        used.map(|file| file.source.as_str())
            .filter(|name| !is_made(name))
            .collect()
    }
}

/// Returns the Compose key, below the service, that sets the API field `field`.
pub(super) fn key_of(field: &str) -> &'static str {
    const KEYS: [(&str, &str); 14] = [
        ("TaskTemplate.ContainerSpec.CapabilityAdd", "cap_add"),
        ("TaskTemplate.ContainerSpec.CapabilityDrop", "cap_drop"),
        ("TaskTemplate.ContainerSpec.Dir", "working_dir"),
        ("TaskTemplate.ContainerSpec.StopSignal", "stop_signal"),
        ("TaskTemplate.RestartPolicy", "deploy.restart_policy"),
        ("TaskTemplate.Placement", "deploy.placement"),
        ("TaskTemplate.Resources", "deploy.resources"),
        ("TaskTemplate.LogDriver", "logging"),
        ("TaskTemplate.ContainerSpec.Healthcheck", "healthcheck"),
        ("TaskTemplate.ContainerSpec.Mounts", "volumes"),
        ("UpdateConfig", "deploy.update_config"),
        ("RollbackConfig", "deploy.rollback_config"),
        ("EndpointSpec.Ports", "ports"),
        ("EndpointSpec.Mode", "deploy.endpoint_mode"),
    ];
    let found = KEYS.iter().find(|(start, _)| field.starts_with(start));
    found.map_or("", |(_, key)| key)
}

fn image_fault(service: &Service) -> Option<String> {
    match service.image.as_str() {
        "" if service.build != Idle::default() => Some(
            "no image specified: a stack does not build. Build the image first (shoal build), and name it here"
                .to_owned(),
        ),
        "" => Some("no image specified".to_owned()),
        image if Reference::parse(image).is_none() => Reference::too_long(image).or_else(|| Some(format!("invalid reference format{}", error_hints::REFERENCE))),
        _ => None,
    }
}

/// The secrets or configs that the stack makes.
fn objects(loaded: &mut Loaded, stack: &Stack<'_>, kind: &str) -> Vec<Value> {
    let objects = match kind {
        "secrets" => loaded.project.secrets.0.clone(),
        _ => loaded.project.configs.0.clone(),
    };
    let mut made = Vec::new();
    for (name, object) in objects
        .iter()
        .filter(|(_, object)| !object.external.external)
    {
        let spec = match source_fault(object) {
            Some(why) => Err(why),
            None => stack
                .file_object(name, object, || loaded.content(object))
                .map_err(|error| error.to_string()),
        };
        match spec {
            Ok(spec) => made.push(spec),
            Err(why) => loaded.report.problem(&[kind, name], why),
        }
    }
    made
}

/// Where the content comes from must be said once.
fn source_fault(object: &FileObject) -> Option<String> {
    let sources = [
        ("file", !object.file.is_empty()),
        ("content", object.content.is_some()),
        ("environment", !object.environment.is_empty()),
        ("driver", !object.driver.is_empty()),
    ];
    let given = sources.iter().filter(|(_, given)| *given);
    let given: Vec<&str> = given.map(|(key, _)| *key).collect();
    match given.as_slice() {
        [_] => None,
        [] => Some("needs a file, or external: true".to_owned()),
        several => Some(format!("has {}: only one can be", several.join(" and "))),
    }
}
