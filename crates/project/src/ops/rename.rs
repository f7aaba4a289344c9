//! Continues a project under another name, on copies of its volumes.
//!
//! The old project stays as the way back, until the user removes it.

use shoal_api_types::{
    client::{Client, Filters},
    wire::{DeployedService, DeploymentCheck, Map, NodeState, Variable},
};
use shoal_compose::Loaded;
use shoal_types::{
    object::project::Action,
    project_files::{self, Update},
    spec::stack_of,
};

use super::adopt;
use crate::{
    error::{Error, Result},
    model::{
        hazard::Hazard,
        spec::{is_shipped, mounts},
        stack::{Stack, check_new_name},
        survey::{Survey, check_unchanged},
    },
    plan::{
        hazards::{servers, view::View},
        recipe,
        rename::{
            backup_rules,
            facts::Facts,
            host_paths,
            stages::{self, Stage},
        },
        safety::Safety,
    },
    run::{
        checks,
        context::Context,
        expiry, hazards,
        lease::{Lease, with_leases},
        retry::retry,
        survey::{followed_source, snapshot},
        volumes,
    },
};

pub struct Request<'a> {
    pub old: &'a str,
    pub new: &'a str,
    /// Stops the new project, and starts the old one again.
    pub is_undo: bool,
    pub with_registry_auth: bool,
    /// Loads the project's files under a name, with the stored variables.
    pub load: &'a dyn Fn(&str, Vec<Variable>) -> Result<Loaded>,
}

pub struct Rename<'a> {
    pub lines: Vec<String>,
    pub hazards: Vec<Hazard>,
    request: Request<'a>,
    facts: Facts,
}

/// Returns `None` if the project is not deployed. Fails if anything would be lost or refused.
pub async fn plan<'a>(cx: &Context, request: Request<'a>) -> Result<Option<Rename<'a>>> {
    let (old, new) = (request.old, request.new);
    check_names(cx, old, new).await?;

    let mut facts = Facts::default();
    (facts.old.name, facts.new.name) = (old.to_owned(), new.to_owned());
    let surveys = Box::pin(read(cx, &mut facts)).await?;
    if facts.old.lasting().next().is_none() {
        return Ok(None);
    }
    for survey in &surveys {
        survey.check(Action::Rename)?;
    }

    let (lines, vanished) = if request.is_undo {
        (stages::plan_undo(&facts)?, Vec::new())
    } else {
        Box::pin(describe(cx, &request, &mut facts)).await?
    };

    // The copy has the specs of its source. Only a start of held services can meet a newcomer.
    let (stage, started, stopped) = if request.is_undo {
        (Stage::StartOld, &surveys[0], new)
    } else {
        (Stage::StartNew, &surveys[1], old)
    };
    let mut view = View::of(started, &stage.plan(&facts, &Map::new())?);
    let mut remaining = started.all_services.clone();
    remaining.retain(|service| stack_of(&service.spec.labels) != Some(stopped));
    view.all_services = &remaining;
    let mut hazards: Vec<_> = view
        .after
        .iter()
        .filter_map(|new| servers::second(&view, new))
        .collect();
    hazards.extend(hazards::of_stop(cx, &surveys[usize::from(request.is_undo)]).await?);
    for hazard in vanished {
        if hazards.iter().all(|other| other.id != hazard.id) {
            hazards.push(hazard);
        }
    }

    Ok(Some(Rename {
        lines,
        hazards,
        request,
        facts,
    }))
}

pub async fn apply(cx: &Context, rename: Rename<'_>, consent: &Safety) -> Result {
    let Rename {
        request,
        mut facts,
        hazards,
        ..
    } = rename;
    consent.check(&hazards)?;

    let [old, mut new] = [request.old, request.new]
        .map(|name| adopt::lease_spec(name, Action::Rename, "project rename"));
    // The cluster takes aliases from the start of a lease.
    if !request.is_undo && !facts.is_copied() {
        let names = facts.names();
        new.details.get_or_insert_default().data = facts
            .aliases
            .iter()
            .map(|entry| names.alias(entry))
            .collect();
    }

    let advice = if request.is_undo {
        "Run the command again to continue".to_owned()
    } else {
        format!(
            "Run the command again to continue, or add --undo to return to {}",
            request.old
        )
    };
    let specs = vec![old, new];
    with_leases(cx, specs, &advice, async |leases| {
        for side in [&facts.old, &facts.new] {
            check_unchanged(
                &side.existing.services,
                &snapshot(cx, &Stack(&side.name)).await?.services,
            )?;
        }
        if !request.is_undo {
            volumes::draft(cx, &facts.uncopied()).await?;
        }
        let result = perform(cx, &request, &mut facts, &leases[0], &leases[1]).await;
        result.map_err(|error| error.wrap("", format!("\n{advice}")))
    })
    .await?;

    tokio::select! {
        result = Box::pin(verify(cx, &request, consent, &hazards)) => result,
        error = cx.caller.cancellation() => Err(error),
    }
}

/// Compares the running copy with the stored facts. An undo would discard the writes since its
/// start, so that is left to the user.
async fn verify(
    cx: &Context,
    request: &Request<'_>,
    consent: &Safety,
    hazards: &[Hazard],
) -> Result {
    let Request {
        old, new, is_undo, ..
    } = *request;
    let live = if is_undo { old } else { new };
    let way_back = (!is_undo).then(|| {
        format!(
            "To return to the old name and its data: shoal project -p {old} rename --undo {new}"
        )
    });

    let checked = checks::after_change(cx, live, consent, hazards, way_back, false).await;
    checked.map_err(|error| error.wrap(format!("The project is now called {live}, but "), ""))
}

async fn perform(
    cx: &Context,
    request: &Request<'_>,
    facts: &mut Facts,
    old: &Lease,
    new: &Lease,
) -> Result {
    let mut images = Map::new();
    if !request.is_undo {
        images = copy_project_files(cx, facts).await?;
    }

    for stage in Stage::remaining(facts, request.is_undo) {
        let lease = if stage.changes_old() { old } else { new };
        match stage {
            Stage::StopOld | Stage::StopNew => cx.line(format!("Stopping {}", lease.spec.name))?,
            Stage::StartOld | Stage::StartNew => {
                cx.line(format!("Starting {}", lease.spec.name))?;
            }
            // A rename that is interrupted before this stage has ended repeats it.
            Stage::Confirm => retry(cx, async |_| copy_backup_rules(cx, facts).await).await?,
            Stage::Claim | Stage::Copy | Stage::Complete => {}
        }
        adopt::execute(
            lease,
            &stage.plan(facts, &images)?,
            request.with_registry_auth,
        )
        .await?;
        retry(cx, async |_| read(cx, facts).await).await?;
    }
    if request.is_undo {
        return Box::pin(adopt::finish(old, None)).await;
    }
    let earlier = facts.old.recipe.as_ref();
    let recipe = earlier.map(|earlier| recipe::renamed(earlier, &facts.names().services));
    Box::pin(adopt::finish(new, recipe)).await
}

async fn copy_backup_rules(api: &Client, facts: &Facts) -> Result {
    for change in backup_rules::changes(facts, &api.backup_overview().await?) {
        api.set_backup_rules(&change).await?;
    }
    Ok(())
}

async fn check_names(api: &Client, old: &str, new: &str) -> Result {
    check_new_name(new)?;
    if old.eq_ignore_ascii_case(new) {
        return Err(Error::message(format!(
            "the project is already called {old}: pass its former name with --project-name"
        )));
    }
    if !api.whoami().await?.stack.is_empty() {
        return Err(Error::message(
            "a rename needs an administrator, not a stack's token",
        ));
    }
    for name in [old, new] {
        if expiry::is_fork(api, name).await {
            return Err(Error::message(format!(
                "{name} is a fork, which cannot take part in a rename: remove it, or use another name"
            )));
        }
    }

    for name in [old, new] {
        if let Some(source) = followed_source(api, name).await? {
            return Err(Error::message(format!(
                "{name} follows {source}: run shoal project -p {name} unfollow first, and follow again after the rename"
            )));
        }
    }

    Ok(())
}

/// Reads the cluster's part of the facts, and returns the surveys of the old and the new name.
async fn read(cx: &Context, facts: &mut Facts) -> Result<[Survey; 2]> {
    let (old, new, volumes) = tokio::join!(
        Survey::read(cx, &facts.old.name, false),
        Survey::read(cx, &facts.new.name, false),
        cx.swarm_volumes(&Filters::default()),
    );
    let surveys = [old?, new?];
    facts.refresh(&surveys, volumes?);
    Ok(surveys)
}

/// Returns the plan's lines. Fails if anything would be lost or refused.
async fn describe(
    cx: &Context,
    request: &Request<'_>,
    facts: &mut Facts,
) -> Result<(Vec<String>, Vec<Hazard>)> {
    // Only the files tell a fixed name from one that has the project's prefix.
    let stored = facts.old.variables.clone();
    for side in [&mut facts.old, &mut facts.new] {
        let loaded = (request.load)(&side.name, stored.clone())?;
        loaded.report.check()?;
        side.files = loaded.project;
    }

    let names = facts.names();
    let (mut obstacles, mut hazards) = (facts.obstacles(&names), Vec::new());
    if obstacles.is_empty() && !facts.is_copied() {
        obstacles.extend(ask_cluster(cx, facts, &mut hazards).await?);
    }
    if obstacles.is_empty() {
        return Ok((facts.lines(&names), hazards));
    }
    Err(Error::message(format!(
        "cannot rename {}:\n  {}\nNothing was changed.",
        request.old,
        Vec::from_iter(obstacles).join("\n  ")
    )))
}

/// Returns the obstacles that only the cluster knows.
async fn ask_cluster(
    api: &Client,
    facts: &Facts,
    hazards: &mut Vec<Hazard>,
) -> Result<Vec<String>> {
    let (old, names) = (&facts.old, facts.names());
    let specs = old.lasting().map(|service| names.service(&service.spec));
    let services = stages::in_order(specs).map(|spec| DeployedService { id: None, spec });
    let replaced = old
        .existing
        .services
        .iter()
        .chain(&facts.new.existing.services);
    let request = DeploymentCheck {
        remove: replaced.map(|service| service.id.clone()).collect(),
        networks: stages::missing_networks(facts, &names),
        services: services.collect(),
        ..DeploymentCheck::default()
    };

    let verdict = api
        .check_deployment(&request)
        .flag("hostPaths", true)
        .await?;
    let mut found: Vec<_> = verdict
        .problems
        .into_iter()
        .map(|problem| format!("{}: {}", problem.name, problem.message))
        .collect();

    // The lease of a killed rename must not keep it from continuing.
    let lease = api.deployments(&old.name).await?.lease;
    if lease.is_some_and(|lease| lease.action.is_empty() || lease.is_partial) {
        found.push("a deployment has not finished: wait for it, or run shoal deploy".to_owned());
    }
    for name in [&old.name, &facts.new.name] {
        let note = expiry::note(api, name).await;
        found.extend(note.map(|note| format!("{note}: deploy it with --expires never first")));
    }
    if api
        .routes(&Filters::default())
        .await?
        .iter()
        .any(|route| route.maintenance && route.stack == old.name)
    {
        found.push("the maintenance page would disappear: turn it off first".to_owned());
    }

    let tasks = api.tasks(&Stack(&old.name).filters()).await?;
    let usage = api
        .check_stack(&old.name, &Default::default())
        .await?
        .services;
    hazards.extend(host_paths::hazards(
        old,
        &tasks,
        &usage,
        &verdict.host_paths,
    ));

    for node in api.nodes(&Filters::default()).await? {
        if node.status.state != NodeState::Ready
            && tasks
                .iter()
                .any(|task| task.node_id == node.id && !task.status.state.is_terminal())
        {
            found.push(format!(
                "{} is down, and its tasks may still write: start or remove it",
                node.name()
            ));
        }
    }
    Ok(found)
}

/// Returns the new ID of each files image. This changes nothing that a service uses.
async fn copy_project_files(cx: &Context, facts: &Facts) -> Result<Map> {
    let mut images = Map::new();
    for mount in facts.old.lasting().flat_map(|old| mounts(&old.spec)) {
        let labels = mount.volume_options.clone().unwrap_or_default().labels;
        let Some(id) = project_files::image_in(&labels).filter(|id| !images.contains_key(*id))
        else {
            continue;
        };

        let is_seed = !is_shipped(mount) && Update::of(&labels).is_none();
        match cx
            .store_project_files(&facts.new.name, "")
            .query("copy", id)
            .await
        {
            // The initial content of a filled volume is no longer needed.
            Err(error) if error.is_not_found() && is_seed => {}
            Err(error) if error.is_not_found() => {
                return Err(Error::message(format!(
                    "this manager lacks the files for {}: use another manager, or run shoal deploy first",
                    mount.target
                )));
            }
            copied => images.extend([(id.to_owned(), copied?.id)]),
        }
    }
    Ok(images)
}
