//! `shoal migrate --undo`: gives projects back to Docker. It deletes no data on either side.

use std::time::Duration;

use shoal_project::run::{
    stopped::{DownNodes, until_ended},
    wait::Wait,
};

use super::{
    MigrateArgs, confirm,
    host::Host,
    protocol::{Entry, Request, Survey, is_running},
    show,
    target::Target,
    variables,
};
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
};

const STOP_TIMEOUT: Duration = Duration::from_mins(5);

/// `entries` are the committed ones among the named projects.
pub(super) async fn run(
    target: &Target<'_>,
    host: &Host,
    args: &MigrateArgs,
    survey: &Survey,
    entries: &[Entry],
) -> Result {
    let (api, old) = (&target.session.api, host.name());
    for entry in entries {
        // After `docker compose up`, other containers have taken their place.
        let mut present = survey.containers_of(&entry.project);
        present.extend(survey.services_of(&entry.project));
        let exists = |id: &String| {
            present
                .iter()
                .any(|other| other["Id"] == *id || other["ID"] == *id)
        };
        let needed = entry
            .containers
            .iter()
            .filter(|container| container.was_running);
        let mut ids = needed
            .map(|container| &container.id)
            .chain(entry.services.keys());
        if !ids.all(exists) && !present.iter().any(|other| is_running(other)) {
            return Err(CliError::message(format!(
                "{old} no longer has all of {0}, so nothing was undone. To go back, run shoal stack rm {0}, start it in Docker, and repeat this command",
                entry.project
            )));
        }
    }

    let committed: Vec<String> = entries.iter().map(|entry| entry.project.clone()).collect();
    let job = crate::migrate::trial::job_name(&target.origin);
    let mut services = Vec::from_iter(api.service(&job, false).await.ok());
    for name in &args.projects {
        let all = target.services(name).await?.into_iter();
        services.extend(all.filter(|service| committed.contains(name) || target.holds(service)));
    }

    let mut lines: Vec<String> = services
        .iter()
        .map(|service| format!("Remove service {}", service.spec.name))
        .collect();
    lines.extend(
        committed
            .iter()
            .map(|name| format!("Start {name} on {old}, WITHOUT the writes made in the cluster")),
    );
    if lines.is_empty() {
        return Err(CliError::message(format!(
            "there is no migration from {old} to undo"
        )));
    }

    let mut stored = variables::recorded(&services);
    stored.extend(
        entries
            .iter()
            .flat_map(|entry| &entry.variables)
            .map(String::as_str),
    );
    if !stored.is_empty() {
        lines.push("Remove the variables that the migration has stored".to_owned());
    }
    show("undo the migration", &lines)?;
    if !confirm(args)? {
        return Ok(());
    }

    for name in &args.projects {
        variables::remove(target.session, name, &stored).await?;
    }
    for service in &services {
        api.remove_service(&service.id).await?;
    }
    for name in &committed {
        let wait = Wait::within(&Terminal, STOP_TIMEOUT);
        let ended = until_ended(api, wait, name, DownNodes::Awaited, &|_| true).await;
        ended.map_err(|_| CliError::message(format!("tasks of {name} may still run, so Docker's containers stay stopped. Check shoal node ls, and run the command again")))?;
    }
    host.ask(&Request::Restart(committed)).await?;
    let restored = entries.iter().flat_map(|entry| &entry.services);
    let wanted = restored.filter(|(_, spec)| spec["Mode"]["Replicated"]["Replicas"] != 0);
    host.ask(&Request::AwaitTasks(
        wanted.map(|(id, _)| id.clone()).collect(),
    ))
    .await?;

    host.remove_helper().await;
    output::line("Undone. The cluster keeps the volumes, networks, secrets and configs.")
}
