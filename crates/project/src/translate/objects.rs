//! Converts a loaded project to its objects, and checks them.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    convert::{kept_spec, options},
    wire::SecretSpec,
};
use shoal_compose::{Condition, FileObject, Ignored, Loaded, Project, Service, syntax::BadValue};
use shoal_types::spec::{Constraint, check_name_in};

use super::{convert::errors::ServiceErrors, dependencies};
use crate::{
    error::{Error, Result, hints},
    model::{
        desired::{Dependency, Desired, DesiredService},
        file_keys::{Spelling, blame},
        pre_start::{self, MAX_STEPS, Step},
        reference,
        stack::Stack,
    },
};

impl Desired {
    /// Builds the desired objects. On failure, it reports the errors of all objects together.
    pub fn of(loaded: &mut Loaded, stack: &Stack<'_>) -> Result<Self> {
        let mut desired = Self::default();
        (desired.networks, desired.external) = stack.networks(&loaded.project);
        desired.secrets = objects(loaded, stack, DataKind::Secret);
        desired.configs = objects(loaded, stack, DataKind::Config);
        let project = loaded.project.clone();
        for (name, service, depends_on) in in_order(loaded, stack, &project) {
            let mut errors = ServiceErrors::default();
            errors.take("pre_start", check_steps(name, service, stack, &project));
            errors.take("image", check_image(service));
            if let Some((label, _)) = options::route_labels(&service.labels)
                .find(|(label, _)| !service.deploy.labels.contains_key(*label))
            {
                let path = ["services", name, "labels", label.as_str()];
                let message = "has no effect on a container: use x-routes";
                loaded.report.warning_at(&path, message);
            }
            for text in &service.deploy.placement.constraints {
                let checked = Constraint::check(text).map_err(|error| error.to_string().into());
                errors.take("deploy.placement.constraints", checked);
            }
            let secrets = stack.file_references("secret", &service.secrets.0, &project.secrets);
            let configs = stack.file_references("config", &service.configs.0, &project.configs);
            let (secrets, configs) = (
                errors.take("secrets", secrets),
                errors.take("configs", configs),
            );
            match stack.service(name, service, &project) {
                Ok(spec) => {
                    // Check this now, because the cluster would refuse it only after the earlier services were created.
                    if errors.0.is_empty()
                        && let Err(error) = kept_spec(&spec)
                    {
                        let (key, message) = blame(service, error.field(), &error.to_string());
                        let message = message + hints::for_code(error.code());
                        errors.0.push((key, message.into()));
                    }
                    desired.services.push(DesiredService {
                        spec,
                        secrets,
                        configs,
                        depends_on,
                        pre_start: service.pre_start.iter().map(Step::from).collect(),
                        spelling: Spelling::of(service),
                        baseline: None,
                        is_built: false,
                    });
                }
                Err(more) => errors.0.extend(more.0),
            }
            for (field, why) in errors.0 {
                loaded
                    .report
                    .problem(&field_path("services", name, &field), why);
            }
        }
        loaded.report.check()?;
        Ok(desired)
    }
}

/// Returns the path of an object's field in the Compose file. `field` is separated by dots, and may be empty.
pub(crate) fn field_path<'a>(section: &'a str, name: &'a str, field: &'a str) -> Vec<&'a str> {
    let parts = field.split('.').filter(|part| !part.is_empty());
    [section, name].into_iter().chain(parts).collect()
}

/// Returns the services in the order of deployment, each with its dependencies. Invalid dependencies are only warned about,
/// because earlier releases ignored `depends_on`.
fn in_order<'a>(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    project: &'a Project,
) -> Vec<(&'a str, &'a Service, Vec<Dependency>)> {
    let services = &project.services.0;
    let mut warn = |name: &str, other: &str, message: &str| {
        let path = ["services", name, "depends_on", other];
        loaded.report.warning_at(&path, message);
    };
    let graph = services.iter().map(|(name, service)| {
        let all = service.depends_on.0.keys().map(String::as_str);
        let known = all.filter(|other| services.contains_key(*other));
        (name.as_str(), known.collect())
    });
    let (waves, cycles) = dependencies::waves(graph.collect());
    let mut cyclic = BTreeSet::new();
    for cycle in &cycles {
        if let Some((name, other)) = cycle.edges().next() {
            let names = cycle.0.join(" -> ");
            warn(
                name,
                other,
                &format!("forms a cycle, whose dependencies are ignored: {names}"),
            );
        }
        cyclic.extend(cycle.edges());
    }
    let mut ordered = Vec::new();
    for name in waves.concat() {
        let (service, mut depends_on) = (&services[name], Vec::new());
        for (other, dependency) in &service.depends_on.0 {
            let is_required = dependency.required != Some(false);
            let Some(target) = services.get(other) else {
                if is_required {
                    warn(
                        name,
                        other,
                        "has no effect: this deployment has no such service",
                    );
                }
                continue;
            };
            if cyclic.contains(&(name, other.as_str())) {
                continue;
            }
            let checked = check_condition(dependency.known_condition(), target);
            let condition = checked.unwrap_or_else(|why| {
                warn(
                    name,
                    other,
                    &format!("is treated as service_started: {why}"),
                );
                Condition::Started
            });
            depends_on.push(Dependency {
                service: stack.scope(other),
                condition,
                is_required,
            });
        }
        ordered.push((name, service, depends_on));
    }
    ordered
}

/// Fails if the condition is unknown, or if `target` can never meet it.
fn check_condition(condition: Option<Condition>, target: &Service) -> Result<Condition, BadValue> {
    let deploy = &target.deploy;
    let restart = deploy.restart_policy.as_ref();
    let restart = restart.map_or(target.restart.as_str(), |policy| policy.condition.as_str());
    let ends = deploy.mode.ends_with("-job")
        || matches!(restart, "no" | "none")
        || restart.starts_with("on-failure");
    let why = match condition {
        None => {
            "the condition must be service_started, service_healthy or service_completed_successfully"
        }
        Some(Condition::Completed) if deploy.labels.contains_key(options::SCHEDULE) => {
            "a deployment starts no run of a scheduled job"
        }
        Some(Condition::Completed) if !ends => {
            "that service is restarted when it exits; give it restart: \"no\" or deploy.mode: replicated-job"
        }
        Some(condition) => return Ok(condition),
    };
    Err(BadValue::new(why))
}

fn check_steps(
    name: &str,
    service: &Service,
    stack: &Stack<'_>,
    project: &Project,
) -> Result<(), BadValue> {
    if service.pre_start.len() > MAX_STEPS {
        return Err(format!("has more than {MAX_STEPS} steps; combine some in a script").into());
    }
    let writers = service.deploy.labels.get(options::WRITERS);
    if !service.pre_start.is_empty() && writers.is_some_and(|writers| writers == "one") {
        return Err(BadValue::new(
            "cannot be used with shoal.writers=one, because a step runs beside the old task; move the step into the entrypoint",
        ));
    }
    for (index, step) in service.pre_start.iter().enumerate() {
        let job = pre_start::job_name(name, index);
        if project.services.0.contains_key(&job) {
            return Err(format!("needs the name {job} for a job; rename that service").into());
        }
        let job = stack.scope(&job);
        check_name_in(Some(stack.0), &job)
            .map_err(|error| format!("needs a job named {job}: {error}"))?;
        if !step.image.is_empty() {
            reference::parse_or(&step.image, "invalid reference format")?;
        }
    }
    Ok(())
}

fn check_image(service: &Service) -> Result<(), BadValue> {
    match service.image.as_str() {
        "" if service.build != Ignored::default() => Err(BadValue::new(
            "no image specified: stack deploy does not build images. Use shoal deploy, or build it with shoal build and set image",
        )),
        "" => Err(BadValue::new("no image specified")),
        image => reference::parse_or(image, "invalid reference format").map(drop),
    }
}

/// Builds the secrets or configs that the stack creates.
fn objects(loaded: &mut Loaded, stack: &Stack<'_>, kind: DataKind) -> Vec<SecretSpec> {
    let objects = match kind {
        DataKind::Secret => loaded.project.secrets.clone(),
        DataKind::Config => loaded.project.configs.clone(),
    };
    let mut converted = Vec::new();
    for (name, object) in objects
        .iter()
        .filter(|(_, object)| !object.external.external)
    {
        let content = || Ok(loaded.content(object)?);
        let spec = check_source(object).and_then(|()| stack.file_object(name, object, content));
        match spec {
            Ok(spec) => converted.push(spec),
            Err(why) => loaded.report.problem(&[kind.plural(), name], why),
        }
    }
    converted
}

/// Checks that a secret or config has exactly one source of content.
fn check_source(object: &FileObject) -> Result {
    let sources = [
        ("file", !object.file.is_empty()),
        ("content", object.content.is_some()),
        ("environment", !object.environment.is_empty()),
        ("driver", !object.driver.is_empty()),
    ];
    let given = sources.iter().filter(|(_, given)| *given);
    let given: Vec<&str> = given.map(|(key, _)| *key).collect();
    match given.as_slice() {
        [_] => Ok(()),
        [] => Err(Error::message(
            "has no content: set file, or set external: true",
        )),
        several => Err(Error::message(format!(
            "has {}; only one is allowed",
            several.join(" and ")
        ))),
    }
}
