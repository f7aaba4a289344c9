//! Plans a deployment from the project's files, asks for consent, and applies it.

use std::mem::take;

use futures_util::FutureExt as _;
use shoal_api_types::wire::DataEntry;
use shoal_compose::{Loaded, Sources, restore_points::PointScope};

use super::preview;
use crate::{
    build,
    deploy::{Answer, DeployArgs, apply, confirm, submitter, unattended},
    engine::{
        error::{CliError, Result},
        model::{
            held,
            journal::Origin,
            spec::mounts,
            stack::{Stack, check_new_name},
        },
        plan::{
            decide::{Source, carry_all, check_not_too_late, plan},
            differences,
            hazards::view::View,
            recipe,
            safety::Safety,
            snapshots,
            summary::Summary,
        },
        run::{
            completed, expiry, git, hazards, pin,
            prepare::{self, Prepared},
            rehearsal,
            survey::Survey,
            transaction::Transaction,
            variables,
        },
        translate::{self, builds, migrated, migration_record, project::Options, renames},
    },
    output,
    session::Session,
    stack::compose,
};

/// The project and the state of its cluster. The errors of the cluster are reported later, so that
/// errors in the files are found even without one.
pub(crate) struct Start {
    pub(crate) loaded: Loaded,
    pub(crate) survey: Result<Survey>,
    pub(crate) supports_variables: Result<bool>,
    /// The plan's line about the stack's expiry.
    expiry: Result<Option<String>>,
}

impl Start {
    pub(crate) async fn read(
        session: &Session,
        sources: &Sources,
        given: Option<&str>,
        expires: Option<i64>,
    ) -> Result<Self> {
        let read = async |name: &str| {
            let (api, stack) = (session.for_stack(name).api, Stack(name));
            tokio::join!(
                Survey::read(&api, &stack).boxed_local(),
                variables::read_for(&api, name, expires > Some(0) || sources.is_preview()),
                expiry::plan(&api, name, expires),
            )
        };

        let (name, first) = if let Some(name) = given {
            (name.to_owned(), None)
        } else {
            let first = compose::load_project(sources, None)?;
            (first.name.clone(), Some(first))
        };
        if first.as_ref().is_none_or(builds::has_builds) {
            session.api.open_connections(build::CONNECTIONS);
        }
        let (mut survey, stored, mut expiry) = read(&name).await;

        let deployed = survey.as_ref().map(|survey| &survey.existing.services[..]);
        let (loaded, supports_variables) = translate::variables::load(
            sources,
            given,
            first,
            stored,
            deployed.unwrap_or_default(),
        )?;
        // The name in the files may depend on a stored variable.
        if loaded.name != name {
            (survey, _, expiry) = read(&loaded.name).await;
        }

        Ok(Self {
            loaded,
            survey,
            supports_variables,
            expiry,
        })
    }
}

pub(crate) enum Ending {
    Finished,
    /// Nothing has changed, and the deployment must be planned again with these aliases.
    Replan(Vec<DataEntry>),
}

pub(crate) async fn run(session: &Session, args: &DeployArgs) -> Result {
    if !preview::start(session, args).boxed_local().await? {
        return Ok(());
    }

    let (mut options, mut safety) = (args.options(), args.safety.clone());
    loop {
        let start = Start::read(
            session,
            &args.sources,
            args.project_name.as_deref(),
            args.expires,
        )
        .boxed_local()
        .await?;
        let session = &session.for_stack(&start.loaded.name);
        let ending = deploy(session, args, &options, &mut safety, start)
            .boxed_local()
            .await?;
        let Ending::Replan(carried) = ending else {
            return Ok(());
        };

        if args.sources.has_pipe() {
            return Err(CliError::message(
                "carrying data over reads the files again, so it cannot use a pipe: save the input to a file",
            ));
        }
        options.carried.extend(carried);
        options.images.no_cache = false;
    }
}

/// Prepares the objects of the project's files, and releases them.
async fn deploy(
    session: &Session,
    args: &DeployArgs,
    options: &Options,
    safety: &mut Safety,
    start: Start,
) -> Result<Ending> {
    let Start {
        loaded,
        survey,
        supports_variables,
        expiry,
    } = start;
    let name = loaded.name.clone();
    check_new_name(&name)?;
    let expiry = expiry?;
    if let Ok(survey) = &survey {
        held::check(&name, &survey.existing.services)?;
    }

    let updates = loaded.project.updates.options().cloned();
    let mut source = Source {
        // The user may continue to work during the build.
        commit: git::commit(&loaded.directory).await,
        directory: loaded.directory.clone(),
        stored: loaded.stored().to_vec(),
        ignored_override: loaded.report.ignored_override.clone(),
        scope: loaded.project.restore_points,
        expiry,
        ..Source::default()
    };
    let prepared = prepare::run(
        session,
        options,
        loaded,
        survey,
        supports_variables,
        Stack(&name),
    );
    let prepared = prepared
        .boxed_local()
        .await
        .inspect_err(|_| source.ignored_override.iter().for_each(output::note))?;

    let (desired, earlier) = (
        &prepared.deployment.desired,
        prepared.history.recipe.as_ref(),
    );
    source.recipe = recipe::of(
        desired,
        updates,
        source.scope,
        earlier,
        !options.services.is_empty(),
    );
    release(session, args, options, safety, prepared, source)
        .boxed_local()
        .await
}

/// Pins the images, plans, asks for consent, rehearses the plan, and applies it.
pub(crate) async fn release(
    session: &Session,
    args: &DeployArgs,
    options: &Options,
    safety: &mut Safety,
    prepared: Prepared<'_>,
    source: Source,
) -> Result<Ending> {
    let Prepared {
        mut deployment,
        mut existing,
        history,
        architectures,
        forecast,
        all_services,
        mut notes,
        snapshot_volumes,
        has_protected_data,
        provenance,
    } = prepared;
    let (api, commit, scope, expiry) = (&session.api, source.commit, source.scope, source.expiry);
    migrated::check_finished(&existing.services)?;

    let (stack, desired) = (&deployment.stack, &mut deployment.desired);
    let submitter = submitter(session, options);
    let pin = async {
        if source.is_live {
            return Ok(Vec::new());
        }
        submitter.pin_all(desired, &existing).await
    };
    let (pins, completed) = tokio::try_join!(pin, completed::find(api, &existing))?;
    // The user knows that a built image is in no registry.
    for (note, _) in pins.iter().filter(|(_, is_pinned)| !is_pinned) {
        output::note(note);
    }
    if let Some(earlier) = &history.recipe
        && !source.is_live
        && !args.pull
    {
        if earlier.updates.is_some() || source.recipe.updates.is_some() {
            recipe::hold_images(desired, &existing, earlier, unattended::job().is_none());
            recipe::check_same_digests(desired, &existing, earlier)?;
        } else {
            recipe::hold_one_shots(desired, &existing, earlier, &notes.images);
        }
    }
    if unattended::job().is_some() {
        pin::pins(api, desired, &existing).boxed_local().await?;
    }
    let restrictions = architectures.check(desired, &existing)?;
    existing.completed = completed;
    let mut hazards = Vec::new();
    if !source.is_live {
        migration_record::keep(desired, &existing);
        if let Some(provenance) = provenance {
            hazards = provenance.apply(desired, &existing, &history, options.images)?;
        }
    }
    let completions = crate::engine::plan::completed::keep(desired, &existing);

    let (mut plan, names) = plan(desired, &existing, &history, options);
    snapshots::add(&mut plan, &snapshot_volumes);
    let can_capture =
        has_protected_data && (notes.cluster.supports_changes || scope != PointScope::Unset);
    snapshots::add_point(&mut plan, &existing, scope, can_capture, safety.safe);
    let following = recipe::change(history.recipe.as_ref(), &source.recipe);
    plan.notes
        .extend(following.filter(|_| history.fork.is_none()));
    let has_changes = !plan.lines().is_empty();

    let mut view = View::new(&existing.services, &plan, &history).with_project(desired);
    view.all_services = &all_services;
    (view.variables, view.reverted) = (&source.stored, &existing.replaced.reverted);
    (view.empty_volumes, view.stranded) = (&forecast.empty_volumes, &forecast.stranded);
    let migrated = crate::engine::plan::migrated::commit(&existing);
    let live = history.commit.as_ref().or(migrated.as_ref());
    if let (Some(checkout), Some(live), true) = (&commit, live, has_changes) {
        view.has_commits = history.commit.is_some();
        view.behind = git::behind(&source.directory, checkout, live, expiry.is_some()).await;
    }
    hazards.extend(hazards::hazards(api, stack, view).boxed_local().await?);
    hazards.retain(|hazard| !recipe::is_return(hazard, desired, history.recipe.as_ref()));
    for hazard in &mut hazards {
        hazard.carry.take_if(|entry| {
            !notes.cluster.supports_changes
                || options
                    .carried
                    .iter()
                    .any(|other| other.alias == entry.alias)
        });
    }

    crate::engine::plan::migrated::check(args, desired, &existing, &mut hazards)?;
    if !notes.cluster.supports_changes && hazards.iter().any(|hazard| hazard.detached.is_some()) {
        output::note(
            "A node is older than 0.5.0. Upgrade it first to keep the data of a renamed volume, or the anonymous volumes of a renamed service",
        );
    }

    if args.carry_data {
        let carried = carry_all(&hazards, safety)?;
        if !carried.is_empty() {
            return Ok(Ending::Replan(carried));
        }
        if notes.carried.is_empty() {
            check_not_too_late(&history.storage, desired)?;
        }
    }
    if !options.carried.is_empty() {
        plan.data.extend(take(&mut notes.carried));
    }

    let expires = expiry.is_some() && args.expires.is_none_or(|lifetime| lifetime > 0);
    let decision = args
        .rehearsal
        .decide(desired, &existing, &plan, &history.storage, expires)?;
    let rehearsal = rehearsal::prepare(decision, &mut plan, submitter, notes.cluster)
        .boxed_local()
        .await?;

    let remarks = expiry.into_iter().chain(completions).chain(restrictions);
    if has_changes {
        let used = forecast.lines.iter().filter(|(volume, _)| {
            options.services.is_empty()
                || desired
                    .specs()
                    .flat_map(mounts)
                    .any(|mount| mount.source == **volume)
        });
        plan.data.extend(used.map(|(_, line)| line.clone()));
        let lines = notes
            .lines(api, args, &plan, desired, &existing)
            .boxed_local()
            .await;
        plan.notes.extend(remarks.chain(lines));
    } else {
        remarks.for_each(output::note);
    }
    if !has_changes || !differences::is_routine(&plan, &existing.networks) {
        source.ignored_override.iter().for_each(output::note);
    }

    let storage = &history.storage;
    let summary = Summary {
        plan: &plan,
        hazards: &hazards,
        storage,
        networks: &existing.networks,
        is_verbose: args.verbose,
    };
    match confirm(session, args, stack.0, &summary, safety)? {
        Answer::Apply => {}
        Answer::Stop => return Ok(Ending::Finished),
        Answer::Carry(entry) => return Ok(Ending::Replan(vec![entry])),
    }

    let data = [
        safety.entries(&hazards, storage),
        renames::handovers(&plan, storage),
        options.carried.clone(),
    ];
    let transaction = Transaction {
        submitter,
        stack,
        plan: &plan,
        planned: &existing.services,
        history: &history,
        restored: None,
        origin: Origin {
            commit,
            cause: source.cause,
            recipe: Some(source.recipe),
            data: data.concat(),
            lifetime: args.expires.unwrap_or(0),
            ..Origin::default()
        },
        names,
        quiet: args.quiet,
    };
    if let Some(settings) = &rehearsal {
        unattended::check_may_rehearse()?;
        rehearsal::run(&transaction, settings).boxed_local().await?;
    }
    if args.rehearsal.is_only() {
        output::line(format!(
            "The rehearsal passed. {} was not changed.",
            stack.0
        ))?;
        return Ok(Ending::Finished);
    }
    apply(&transaction, args).await.map(|()| Ending::Finished)
}
