//! `stack deploy`: the objects of a project, made or brought up to date, one kind after another.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::Value;
use shoal_api_types::wire::ErrorCode;

use super::{
    compose,
    convert::{self, IMAGE, Stack},
    dry_run, fixed, order,
    plan::{self, Existing},
    stack_filter,
    wanted::{Wanted, WantedService},
};
use crate::{
    api::Request,
    error::{CliError, Result},
    json::{number, text},
    opts::Filters,
    output,
    service::{self, Asked, References},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    sources: compose::Sources,
    /// Exit immediately instead of waiting for the stack services to converge (default true)
    #[arg(short, long, value_name = "bool", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    detach: Option<bool>,
    /// Show what would change, and change nothing
    #[arg(long)]
    plan: bool,
    /// Prune services that are no longer referenced
    #[arg(long)]
    prune: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Query the registry to resolve image digest and supported platforms ("always", "changed", "never")
    #[arg(long, value_name = "string", default_value = "always")]
    resolve_image: String,
    /// Send registry authentication details to Swarm agents
    #[arg(long)]
    with_registry_auth: bool,
    /// The name that the Compose file gives, if there is none.
    #[arg(hide = true, value_name = "STACK")]
    stack: Option<String>,
}

pub(super) async fn run(session: &Session, args: &DeployArgs) -> Result {
    let given = args.stack.as_deref();
    if let Some(name) = given {
        super::check_name(name)?;
        check_new_name(name)?;
    }
    if !matches!(args.resolve_image.as_str(), "always" | "changed" | "never") {
        return Err(CliError::message(format!(
            "Invalid option {} for flag --resolve-image: use always, changed or never",
            args.resolve_image
        )));
    }
    let mut loaded = compose::load(&args.sources, given.unwrap_or_default(), true)?;
    let name = given.map_or_else(|| loaded.name.clone(), str::to_owned);
    if name.is_empty() {
        return Err(CliError::message(
            "The stack needs a name: shoal stack deploy [OPTIONS] STACK",
        ));
    }
    let stack = Stack(&name);
    let wanted = Wanted::of(&mut loaded, &stack)?;
    loaded.warn();
    let info = session.api.json(Request::get(&["info"])).await?;
    if info["Swarm"]["ControlAvailable"] != true {
        return Err(CliError::message(
            "this node is not a swarm manager. Use \"shoal swarm init\" or \"shoal swarm join\" to connect this node to swarm and try again",
        ));
    }
    let deployment = Deployment {
        session,
        args,
        stack,
        wanted,
    };
    let existing = deployment.look().await?;
    if args.plan {
        output::line(plan::show(&deployment.wanted, &existing, args.prune))?;
    }
    deployment.check(&existing).await?;
    let stack = &deployment.stack;
    let requests = dry_run::requests(&deployment.wanted, &existing, stack, args.prune);
    dry_run::check(&session.api, &mut loaded, stack, requests).await?;
    if args.plan {
        return Ok(());
    }
    if args.prune {
        deployment.prune().await?;
    }
    deployment.networks().await?;
    let wanted = &deployment.wanted;
    deployment
        .files(References::Secrets, &wanted.secrets)
        .await?;
    deployment
        .files(References::Configs, &wanted.configs)
        .await?;
    let services = deployment.services().await?;
    if args.detach.is_none() {
        output::note(
            "Tasks start in the background. With --detach=false, this command waits for them.",
        );
    }
    if args.detach.unwrap_or(true) {
        return Ok(());
    }
    let mut result = Ok(());
    for name in services {
        match service::wait(&session.api, &name, args.quiet, Asked::Rollout).await {
            Ok(()) => {}
            Err(error) if error.is_silent() => return Err(error),
            // At once: the next one may take minutes.
            Err(error) => {
                output::note(format!("{name}: {error}"));
                result = Err(CliError::SAID);
            }
        }
    }
    result
}

/// The names of services and networks begin with that of their stack, and the cluster takes no others.
fn check_new_name(stack: &str) -> Result {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if stack.chars().all(is_inner) && stack.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(CliError::message(format!(
        "invalid stack name: {stack:?}. It must begin with a letter or digit, and have none but letters, digits, \"-\" and \"_\""
    )))
}

struct Deployment<'a> {
    session: &'a Session,
    args: &'a DeployArgs,
    stack: Stack<'a>,
    wanted: Wanted,
}

impl Deployment<'_> {
    async fn existing(&self, kind: &str) -> Result<Vec<Value>> {
        let filters = stack_filter(self.stack.0);
        let api = &self.session.api;
        api.list(Request::get(&[kind]).filters(&filters)).await
    }

    async fn look(&self) -> Result<Existing> {
        Ok(Existing {
            networks: self.session.api.list(Request::get(&["networks"])).await?,
            secrets: self.existing("secrets").await?,
            configs: self.existing("configs").await?,
            services: self.existing("services").await?,
        })
    }

    /// Fails if the deployment would stop halfway.
    async fn check(&self, existing: &Existing) -> Result {
        self.external_networks().await?;
        for kind in [References::Secrets, References::Configs] {
            self.external_files(kind).await?;
        }
        fixed::networks(&self.wanted.networks, &existing.networks)
            .iter()
            .for_each(output::note);
        let all = self.session.api.list(Request::get(&["services"])).await?;
        let obstacles = fixed::obstacles(&self.wanted, existing, &all);
        CliError::all(obstacles.into_iter().map(CliError::message).collect())
    }

    /// Removes the services that the project has no more.
    async fn prune(&self) -> Result {
        let wanted = self.wanted.services.iter();
        let wanted: BTreeSet<&str> = wanted.map(|service| text(&service.spec, "/Name")).collect();
        let mut services = self.existing("services").await?;
        services.retain(|service| !wanted.contains(text(service, "/Spec/Name")));
        super::remove(self.session, super::Kind::Service, services).await?;
        Ok(())
    }

    /// Fails for the first network that must be there and is not.
    async fn external_networks(&self) -> Result {
        let api = &self.session.api;
        for name in self
            .wanted
            .external
            .iter()
            .filter(|name| convert::is_user_defined(name))
        {
            let network = match api.json(Request::get(&["networks", name])).await {
                Err(error) if error.is_not_found() => {
                    return Err(CliError::message(format!(
                        "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed: shoal network create --driver overlay {name}"
                    )));
                }
                network => network?,
            };
            let scope = text(&network, "/Scope");
            if scope != "swarm" {
                return Err(CliError::message(format!(
                    "network {name:?} is declared as external, but it is not in the right scope: {scope:?} instead of \"swarm\"; remove it, and create it with --driver overlay"
                )));
            }
        }
        Ok(())
    }

    /// The same for secrets or configs that the stack uses and does not make.
    async fn external_files(&self, kind: References) -> Result {
        let (word, path) = (kind.word(), kind.path());
        let names = self.wanted.external_files(kind);
        if names.is_empty() {
            return Ok(());
        }
        let objects = self.session.api.list(Request::get(&[path])).await?;
        let is_there = |name: &str| {
            let mut names = objects.iter().map(|object| text(object, "/Spec/Name"));
            names.any(|known| known == name)
        };
        match names.iter().find(|name| !is_there(name)) {
            Some(name) => Err(CliError::message(format!(
                "{word} {name:?} is declared as external, but could not be found. Create it before the stack is deployed: shoal {word} create {name} FILE"
            ))),
            None => Ok(()),
        }
    }

    async fn networks(&self) -> Result {
        let api = &self.session.api;
        let existing = self.existing("networks").await?;
        for network in &self.wanted.networks {
            let name = text(network, "/Name");
            if existing.iter().any(|other| text(other, "/Name") == name) {
                continue;
            }
            output::line(format!("Creating network {name}"))?;
            let request = Request::post(&["networks", "create"]).json(network);
            api.json(request)
                .await
                .map_err(failed("create network", name))?;
        }
        Ok(())
    }

    /// Makes secrets or configs; of one that is there, only labels can change.
    async fn files(&self, kind: References, specs: &[Value]) -> Result {
        let api = &self.session.api;
        let (path, word) = (kind.path(), kind.word());
        for spec in specs {
            let name = text(spec, "/Name");
            match api.json(Request::get(&[path, name])).await {
                Ok(found) => {
                    let version = number(&found, "/Version/Index").to_string();
                    let request = Request::post(&[path, text(&found, "/ID"), "update"])
                        .query("version", version)
                        .json(spec);
                    let what = format!("update {word}");
                    match api.done(request).await.map_err(failed(&what, name)) {
                        Err(error) if error.code() == Some(ErrorCode::ImmutableContent) => {
                            return Err(error.wrap("", format!(": {}", fixed::CONTENT)));
                        }
                        result => result?,
                    }
                }
                Err(error) if error.is_not_found() => {
                    output::line(format!("Creating {word} {name}"))?;
                    let request = Request::post(&[path, "create"]).json(spec);
                    let what = format!("create {word}");
                    api.json(request).await.map_err(failed(&what, name))?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes or updates the services, and gives their names.
    async fn services(&self) -> Result<Vec<String>> {
        let mut specs = Vec::new();
        for service in &self.wanted.services {
            let name = text(&service.spec, "/Name");
            let spec = self.spec(service).await;
            specs.push(spec.map_err(|error| error.wrap(format!("service {name}: "), ""))?);
        }
        let existing = self.existing("services").await?;
        let mut names = Vec::new();
        for spec in specs {
            let name = text(&spec, "/Name");
            let found = existing
                .iter()
                .find(|service| text(service, "/Spec/Name") == name);
            names.push(match found {
                Some(service) => self.update(service, spec).await?,
                None => self.create(spec).await?,
            });
        }
        Ok(names)
    }

    /// The spec with the ids of what it uses.
    async fn spec(&self, service: &WantedService) -> Result<Value> {
        let api = &self.session.api;
        let mut spec = service.spec.clone();
        let mut secrets = service::references(api, References::Secrets, &service.secrets).await?;
        let mut configs = service::references(api, References::Configs, &service.configs).await?;
        // Another order of the same secrets is no reason to start tasks anew.
        let place = |reference: &Value, name| {
            let target = text(reference, "/File/Name").to_owned();
            (text(reference, name).to_owned(), target)
        };
        secrets.sort_by_key(|secret| place(secret, "/SecretName"));
        configs.sort_by_key(|config| place(config, "/ConfigName"));
        let container = &mut spec["TaskTemplate"]["ContainerSpec"];
        container["Secrets"] = secrets.into();
        container["Configs"] = configs.into();
        Ok(spec)
    }

    async fn create(&self, mut spec: Value) -> Result<String> {
        let session = self.session;
        let name = text(&spec, "/Name").to_owned();
        output::line(format!("Creating service {name}"))?;
        let auth = self.registry_auth(&spec)?;
        let ask = self.args.resolve_image != "never";
        service::pin_image(&session.api, &mut spec, ask, auth.as_deref()).await;
        let request = Request::post(&["services", "create"])
            .json(&spec)
            .registry_auth(auth.as_deref());
        let created = session.api.json(request).await;
        let created = created.map_err(failed("create service", &name))?;
        output::warnings(&created);
        Ok(name)
    }

    async fn update(&self, service: &Value, mut spec: Value) -> Result<String> {
        let session = self.session;
        let name = text(&spec, "/Name").to_owned();
        let id = text(service, "/ID").to_owned();
        output::line(format!("Updating service {name} (id: {id})"))?;
        let auth = self.registry_auth(&spec)?;
        let old = &service["Spec"];
        let image = text(&spec, "/TaskTemplate/ContainerSpec/Image");
        let is_same = old["Labels"][IMAGE] == image;
        let ask = match self.args.resolve_image.as_str() {
            "always" => true,
            "changed" => !is_same,
            _ => false,
        };
        if is_same && !ask {
            // With the digest that it was given when it was deployed, so that nothing has changed.
            spec["TaskTemplate"]["ContainerSpec"]["Image"] =
                old["TaskTemplate"]["ContainerSpec"]["Image"].clone();
        }
        spec["TaskTemplate"]["ForceUpdate"] = old["TaskTemplate"]["ForceUpdate"].clone();
        order::keep(old, &mut spec);
        let mut warning = service::pin_image(&session.api, &mut spec, ask, auth.as_deref()).await;
        let image = text(&spec, "/TaskTemplate/ContainerSpec/Image");
        if is_same && !image.contains('@') && self.is_built_again(&id, image).await {
            warning = Some(format!(
                "The image {image} was built again: the tasks of {name} are replaced"
            ));
            let forced = number(old, "/TaskTemplate/ForceUpdate") + 1;
            spec["TaskTemplate"]["ForceUpdate"] = forced.into();
        }
        let request = service::update_request(service)
            .json(&spec)
            .registry_auth(auth.as_deref());
        let updated = session.api.json(request).await;
        let updated = updated.map_err(failed("update service", &name))?;
        output::warnings(&updated);
        warning.into_iter().for_each(output::note);
        Ok(name)
    }

    /// Whether containers of the service here have another image than the one that has its name now. Of images that no registry
    /// knows, nothing else tells.
    async fn is_built_again(&self, service: &str, image: &str) -> bool {
        let api = &self.session.api;
        let label = format!("com.docker.swarm.service.id={service}");
        let filters = Filters::default().with("label", &label);
        let running = Request::get(&["containers", "json"]).filters(&filters);
        let (named, running) = (
            api.json(Request::get(&["images", image, "json"])).await,
            api.list(running).await,
        );
        let (Ok(named), Ok(running)) = (named, running) else {
            return false;
        };
        running
            .iter()
            .any(|container| container["ImageID"] != named["Id"])
    }

    fn registry_auth(&self, spec: &Value) -> Result<Option<String>> {
        service::registry_auth(self.session, spec, self.args.with_registry_auth)
    }
}

/// Says of an error what was to be done to which object.
fn failed<'a>(what: &'a str, name: &'a str) -> impl FnOnce(CliError) -> CliError + 'a {
    move |error| error.wrap(format!("failed to {what} {name}: "), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_is_named_as_its_services_can_be() {
        for name in ["shop", "shop_2", "a-b"] {
            assert!(check_new_name(name).is_ok(), "{name}");
        }
        for name in ["s ö", "-a", "a.b", "a/b"] {
            let error = check_new_name(name).unwrap_err().to_string();
            assert!(error.starts_with("invalid stack name: "), "{error}");
        }
    }
}
