//! `stack deploy`: creates or updates a project's networks, secrets, configs and services, in that order.

use std::collections::BTreeSet;

use clap::Args;
use shoal_api_types::{
    client::{Client, DataKind, Filters},
    wire::{Secret, Service},
};

use super::{
    compose::{self, Condition},
    conflicts,
    convert::{self, Stack},
    desired::Desired,
    dry_run, migrated,
    plan::{self, Existing, Mode},
    rollout::Rollout,
    route_order,
    submit::Submitter,
    traefik,
};
use crate::{
    error::{CliError, Result},
    opts::Preview,
    output, router,
    session::{Session, concurrently},
};

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    sources: compose::SourceArgs,
    /// Exit without waiting for the services to reach their desired state (default true)
    #[arg(short, long, value_name = "bool")]
    detach: Option<bool>,
    #[command(flatten)]
    preview: Preview,
    /// Remove the stack's services that are no longer in the Compose files
    #[arg(long)]
    prune: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// When to look up each image's digest and platforms in its registry: "always", "changed" (if the image name or tag changed) or "never"
    #[arg(long, value_name = "string", default_value = "always")]
    resolve_image: String,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,
    /// Defaults to the name in the Compose file.
    #[arg(value_name = "STACK")]
    stack: Option<String>,
}

pub(crate) async fn run(session: &Session, args: &DeployArgs) -> Result {
    let given = args.stack.as_deref();
    if let Some(name) = given {
        Stack::checked(name)?;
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
    let session = &session.for_stack(&name);
    let stack = Stack(&name);
    traefik::complete_stack(&session.api, &mut loaded).await;
    let desired = Desired::of(&mut loaded, &stack)?;
    compose::print_warnings(&loaded);
    if !session.api.info().await?.swarm.control_available {
        return Err(CliError::message(
            "this node is not a swarm manager. Use \"shoal swarm init\" or \"shoal swarm join\" to connect this node to swarm and try again",
        ));
    }
    let mut deployment = Deployment {
        api: &session.api,
        stack,
        desired,
    };
    let (mut existing, outside) = tokio::try_join!(
        read_existing(&session.api, &deployment.stack),
        deployment.read_outside()
    )?;
    outside.add_data(&mut existing);
    migrated::check_finished(&existing.services)?;
    migrated::keep_in_stack(&mut deployment.desired, &existing);
    let mut specs = existing.services.iter().map(|service| &service.spec);
    if specs.any(|spec| !super::variables::values(spec).is_empty()) {
        return Err(CliError::message(format!(
            "{name} has stored variables, which stack deploy would drop. Use shoal deploy, or remove them with shoal project env unset"
        )));
    }
    route_order::apply(&mut deployment.desired.services, &existing.services);
    let stack = &deployment.stack;
    let requests = dry_run::requests(&deployment.desired, &existing, stack, args.prune);
    let answers = dry_run::send(&session.api, requests).await?;
    let (replaced, protection) = answers.report(&mut loaded, stack);
    existing.replaced = replaced;
    protection.notes.iter().for_each(output::note);
    let checked = deployment
        .check(&existing, &outside)
        .and_then(|()| Ok(loaded.report.check()?));
    // With `--plan`, the objections follow the plan.
    if checked.is_err() && !args.preview.plan {
        return checked;
    }

    let submitter = Submitter {
        session,
        api: &session.api,
        // As in earlier releases, `--plan` contacts no registry.
        resolve_image: if args.preview.plan {
            "never"
        } else {
            &args.resolve_image
        },
        with_registry_auth: args.with_registry_auth,
        confined: "",
    };
    let notes = submitter
        .pin_all(&mut deployment.desired, &existing)
        .await?;
    migrated::record::keep(&mut deployment.desired, &existing);
    migrated::record::check_stack(&deployment.desired, &existing)?;
    let (desired, detach) = (&deployment.desired, args.detach.unwrap_or(true));
    let plan = plan::plan(desired, &existing, Mode::Stack { detach }, args.prune);
    if args.preview.plan {
        match plan.lines().as_slice() {
            [] => output::line("Nothing would change.")?,
            lines => output::line(lines.join("\n"))?,
        }
        return checked;
    }

    for (note, _) in notes {
        output::note(note);
    }
    plan.execute(&mut Rollout::new(submitter, stack, args.quiet))
        .await?;

    let mut conditions = desired.services.iter().flat_map(|s| &s.depends_on);
    if !desired.awaits_conditions(detach) && conditions.any(|on| on.condition != Condition::Started)
    {
        output::note("The conditions of depends_on are waited for only with --detach=false.");
    }
    if args.detach.is_none() {
        output::note(
            "Tasks start in the background. With --detach=false, this command waits for them.",
        );
    }
    Ok(())
}

/// The stack's name is a prefix of service and network names, so it must follow their rules.
pub(crate) fn check_new_name(stack: &str) -> Result {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if stack.chars().all(is_inner) && stack.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(CliError::message(format!(
        "invalid stack name: {stack:?}. It must begin with a letter or digit, and contain only letters, digits, \"-\" and \"_\""
    )))
}

pub(crate) struct Deployment<'a> {
    pub(crate) api: &'a Client,
    pub(crate) stack: Stack<'a>,
    pub(crate) desired: Desired,
}

/// The objects outside a stack that its deployment refers to, or may conflict with.
pub(crate) struct Outside {
    /// The services of all stacks.
    pub(crate) services: Vec<Service>,
    /// The external secrets that exist.
    secrets: Vec<Secret>,
    configs: Vec<Secret>,
    /// The scope of each external network, or `None` if it is missing.
    network_scopes: Vec<(String, Option<String>)>,
    /// The warning for a deployment with routes, if the daemon has no router.
    router_warning: Option<String>,
}

impl Outside {
    /// Adds the external secrets and configs to the stack's own.
    pub(crate) fn add_data(&self, existing: &mut Existing) {
        existing.secrets.extend(self.secrets.iter().cloned());
        existing.configs.extend(self.configs.iter().cloned());
    }

    fn check_networks(&self) -> Result {
        for (name, scope) in &self.network_scopes {
            let Some(scope) = scope else {
                return Err(CliError::message(format!(
                    "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed: shoal network create --driver overlay {name}"
                )));
            };
            if scope != "swarm" {
                return Err(CliError::message(format!(
                    "network {name:?} is declared as external, but it is not in the right scope: {scope:?} instead of \"swarm\"; remove it, and create it with --driver overlay"
                )));
            }
        }
        Ok(())
    }
}

/// Reads the stack's own objects, and all networks.
pub(crate) async fn read_existing(api: &Client, stack: &Stack<'_>) -> Result<Existing> {
    let own = stack.filters();
    let (networks, secrets, configs, services) = tokio::try_join!(
        api.networks(&Filters::default()),
        api.data_objects(DataKind::Secret, &own),
        api.data_objects(DataKind::Config, &own),
        api.services(&own, true),
    )?;

    Ok(Existing {
        networks,
        secrets,
        configs,
        services,
        ..Existing::default()
    })
}

impl Deployment<'_> {
    pub(crate) async fn read_outside(&self) -> Result<Outside> {
        let all = self.api.services(&Filters::default(), false);
        let (services, secrets, configs, network_scopes, router_warning) = tokio::join!(
            all,
            self.external_data(DataKind::Secret),
            self.external_data(DataKind::Config),
            self.network_scopes(),
            self.router_warning(),
        );

        Ok(Outside {
            services: services?,
            secrets: secrets?,
            configs: configs?,
            network_scopes: network_scopes?,
            router_warning,
        })
    }

    async fn external_data(&self, kind: DataKind) -> Result<Vec<Secret>> {
        let external = self.desired.external_data(kind);
        if external.is_empty() {
            return Ok(Vec::new());
        }

        let names = external
            .iter()
            .fold(Filters::default(), |names, name| names.with("name", *name));
        let mut found = self.api.data_objects(kind, &names).await?;
        found.retain(|object| external.contains(object.spec.name.as_str()));
        Ok(found)
    }

    async fn network_scopes(&self) -> Result<Vec<(String, Option<String>)>> {
        let names = self.desired.external.iter();
        let names = names.filter(|name| convert::is_user_defined(name));
        let scopes = names.map(async |name| match self.api.network(name).await {
            Err(error) if error.is_not_found() => Ok((name.clone(), None)),
            network => Ok((name.clone(), Some(network?.scope))),
        });
        concurrently(scopes).await.into_iter().collect()
    }

    /// Docker and older releases store the labels of routes without effect.
    async fn router_warning(&self) -> Option<String> {
        self.desired.routes().next()?;
        let error = self.api.router().await.err()?;
        (error.status() == Some(404)).then(|| format!("WARNING: {}", router::explain(error)))
    }

    /// Fails if the deployment would stop halfway.
    pub(crate) fn check(&self, existing: &Existing, outside: &Outside) -> Result {
        outside.check_networks()?;
        outside.router_warning.iter().for_each(output::note);
        for kind in DataKind::ALL {
            self.check_data(kind, existing)?;
        }

        conflicts::networks(&self.desired.networks, &existing.networks)
            .iter()
            .for_each(output::note);
        let found = conflicts::find(&self.desired, existing, &outside.services);
        CliError::all(found.into_iter().map(CliError::message).collect())
    }

    fn check_data(&self, kind: DataKind, existing: &Existing) -> Result {
        for service in &self.desired.services {
            let files = match kind {
                DataKind::Secret => &service.secrets,
                DataKind::Config => &service.configs,
            };
            let mut targets = BTreeSet::new();
            if let Some(file) = files.iter().find(|file| !targets.insert(&file.target)) {
                let (service, kind, name) = (&service.spec.name, kind.singular(), &file.source);
                return Err(CliError::message(format!(
                    "service {service}: duplicate {kind} target for {name} not allowed"
                )));
            }
        }

        let mut missing = self.desired.external_data(kind);
        missing.retain(|name| existing.data(kind, name).is_none());
        let kind = kind.singular();
        match missing.first() {
            Some(name) => Err(CliError::message(format!(
                "{kind} {name:?} is declared as external, but could not be found. Create it before the stack is deployed: shoal {kind} create {name} FILE"
            ))),
            None => Ok(()),
        }
    }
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
