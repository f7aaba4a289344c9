//! `stack deploy`: creates or updates a project's networks, secrets, configs and services, in that order.

use clap::Args;
use shoal_api_types::{client::Client, wire::DeploymentCheck};
use shoal_project::{
    model::{
        desired::Desired,
        stack::{Stack, check_new_name},
        survey::held_activity,
        variables,
    },
    plan::steps::{self, Mode},
    run::{
        dry_run, outside::Deployment, rollout::Rollout, submit::Submitter, survey::read_existing,
    },
    translate::{isolation, migrated, migration_record, route_order, traefik::completed},
};
use shoal_types::object::project::Action;

use super::compose::{self, Condition, Loaded};
use crate::{
    error::{CliError, Result},
    opts::Preview,
    output,
    session::Session,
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
    complete_stack(&session.api, &mut loaded).await;
    limit_ports(&session.api, &mut loaded, &stack).await?;
    let desired = Desired::of(&mut loaded, &stack)?;
    compose::print_warnings(&loaded);
    if !session.api.info().await?.swarm.control_available {
        return Err(CliError::message(
            "this node is not a swarm manager. Use \"shoal swarm init\" or \"shoal swarm join\" to connect this node to swarm and try again",
        ));
    }
    let cx = &session.engine();
    let mut deployment = Deployment { cx, stack, desired };
    let (mut existing, outside, all_services) = tokio::try_join!(
        read_existing(&session.api, &deployment.stack),
        deployment.read_outside(),
        async { Ok(cx.services(&Default::default(), false).await?) }
    )?;
    outside.add_data(&mut existing);
    // This command starts only the services in its files, so the others would stay stopped.
    let desired = &deployment.desired;
    let mut stopped = existing.services.iter().filter(|own| own.is_held());
    let is_partial = stopped.any(|own| {
        let name = &own.spec.name;
        desired.is_obsolete(name) && !desired.removes(name, args.prune)
    });
    let action = if is_partial {
        Action::Restart
    } else {
        Action::Deploy
    };
    held_activity(&name, &all_services)
        .check(&name, action)
        .map_err(CliError::Message)?;
    cx.notes(migrated::keep_in_stack(&mut deployment.desired, &existing));
    let mut specs = existing.services.iter().map(|service| &service.spec);
    if specs.any(|spec| !variables::values(spec).is_empty()) {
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
        .check(&existing, &outside, &all_services)
        .and_then(|()| Ok(loaded.report.check()?));
    // With `--plan`, the objections follow the plan.
    if checked.is_err() && !args.preview.plan {
        return checked;
    }

    let submitter = Submitter {
        cx,
        // As in earlier releases, `--plan` contacts no registry.
        resolve_image: if args.preview.plan {
            "never"
        } else {
            &args.resolve_image
        },
        with_registry_auth: args.with_registry_auth,
    };
    let notes = submitter
        .pin_all(&mut deployment.desired, &existing)
        .await?;
    migration_record::keep(&mut deployment.desired, &existing);
    migration_record::check_stack(&deployment.desired, &existing)?;
    let (desired, detach) = (&deployment.desired, args.detach.unwrap_or(true));
    let plan = steps::plan(desired, &existing, Mode::Stack { detach }, args.prune);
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

/// Limits each published port to the host address that the file gives it.
async fn limit_ports(api: &Client, loaded: &mut Loaded, stack: &Stack<'_>) -> Result {
    let mut services = loaded.project.services.0.values();
    if !services.any(isolation::has_private_ports) {
        return Ok(());
    }

    // Docker lacks this route, and would open the ports on all addresses.
    match api.check_deployment(&DeploymentCheck::default()).await {
        Err(error) if error.is_not_found() => {
            return Err(CliError::message(
                "the daemon would open the ports with a host address on all addresses: remove those ports, or their addresses",
            ));
        }
        features => drop(features?),
    }
    isolation::apply_port_addresses(loaded, stack, &isolation::Facts::default());
    Ok(())
}

/// Completes `deploy.labels`, unless they are meant for a real Traefik.
pub(crate) async fn complete_stack(api: &Client, loaded: &mut Loaded) {
    let mut changed = completed(loaded, |service| &service.deploy.labels);
    let services = &mut loaded.project.services.0;
    changed.retain(|name, member| {
        member.own_routes.is_empty()
            && (member.fault.is_some() || member.labels != services[name].deploy.labels)
    });
    if changed.is_empty() {
        return;
    }

    // Docker lacks this route. After any other failure, the cluster refuses incomplete labels.
    let features = api.check_deployment(&DeploymentCheck::default()).await;
    if !features.is_ok_and(|features| features.traefik_labels) {
        return;
    }

    for (name, service) in services {
        if let Some(member) = changed.remove(name) {
            member.notes.iter().for_each(output::note);
            if let Some(fault) = member.fault {
                loaded
                    .report
                    .problem(&["services", name.as_str(), "deploy", "labels"], fault);
            }
            service.deploy.labels = member.labels;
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
