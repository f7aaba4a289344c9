//! Plans a deployment from the project's files.

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use shoal_api_types::wire::DataEntry;
use shoal_compose::{Loaded, Sources, load_with_notices, selection::relative};
use shoal_types::{object::project::Action, promotion::Promotion, unattended::Job};

use crate::{
    error::{Error, Result},
    model::{
        build::CONNECTIONS,
        journal::Origin,
        options::Options,
        stack::{Stack, check_new_name},
    },
    plan::{
        decide::{Decided, Decision, Prepared, Source, decide},
        digests, mounted, origin, promotion,
        proposal::Proposal,
        recipe,
        safety::Safety,
    },
    run::{
        completed, context::Context, expiry, git, hazards, pin, prepare, rehearsal,
        submit::Submitter, survey::FullSurvey,
    },
    translate::{self, builds, unfetched::Checkout, variables},
};

/// The project and the state of its cluster. The errors of the cluster are reported later, so that
/// errors in the files are found even without one.
pub(super) struct Start {
    pub(super) loaded: Loaded,
    pub(super) survey: Result<FullSurvey>,
    /// The plan's line about the stack's expiry.
    expiry: Result<Option<String>>,
}

impl Start {
    pub(super) async fn read(
        cx: &Context,
        sources: &Sources,
        given: Option<&str>,
        expires: Option<i64>,
    ) -> Result<Self> {
        let notify = &|text| cx.note(text);
        let is_preview = expires > Some(0) || sources.is_preview();
        let read = async |name: &str| {
            let cx = &cx.for_stack(name);
            tokio::join!(
                FullSurvey::read(cx, name, is_preview).boxed_local(),
                expiry::plan(cx, name, expires)
            )
        };

        let (name, first) = if let Some(name) = given {
            (name.to_owned(), None)
        } else {
            let first = load_with_notices(sources, None, notify)?;
            (first.name.clone(), Some(first))
        };
        if first.as_ref().is_none_or(builds::has_builds) {
            cx.open_connections(CONNECTIONS);
        }
        let (mut survey, mut expiry) = read(&name).await;

        let project = survey.as_ref().map(|survey| &survey.project);
        let stored = project.map(|own| own.stored().to_vec()).unwrap_or_default();
        let loaded = variables::load(sources, given, first, stored, notify)?;
        // The name in the files may depend on a stored variable.
        if loaded.name != name {
            (survey, expiry) = read(&loaded.name).await;
        }

        Ok(Self {
            loaded,
            survey,
            expiry,
        })
    }
}

/// Builds the images and plans the deployment. `name` overrides the name in the files. `consent`
/// has the hazards that are accepted in advance, whose data is not carried over.
pub fn plan<'a>(
    cx: &'a Context,
    sources: &'a Sources,
    name: Option<&'a str>,
    mut options: Options,
    consent: &'a Safety,
) -> LocalBoxFuture<'a, Result<Proposal>> {
    Box::pin(async move {
        loop {
            if !options.carried.is_empty() {
                if sources.has_pipe() {
                    return Err(Error::message(
                        "carrying data over reads the files again, so it cannot use a pipe: save the input to a file",
                    ));
                }
                options.images.no_cache = false;
            }

            let start = Start::read(cx, sources, name, options.lifetime).boxed_local();
            let start = start.await.map_err(|error| {
                let here = std::env::current_dir().unwrap_or_default();
                error.wrap("", Checkout::read(&here, cx.caller.job()).hint())
            })?;
            let cx = &cx.for_stack(&start.loaded.name);
            let prepared = from_files(cx, sources, &options, start)
                .boxed_local()
                .await?;
            match propose(cx, prepared, &options, consent)
                .boxed_local()
                .await?
            {
                Ok(proposal) => return Ok(proposal),
                Err(aliases) => options.carried.extend(aliases),
            }
        }
    })
}

async fn from_files(
    cx: &Context,
    sources: &Sources,
    options: &Options,
    start: Start,
) -> Result<Prepared> {
    let Start {
        mut loaded,
        survey,
        expiry,
    } = start;
    let name = loaded.name.clone();
    if let Some(question) = loaded.report.ambiguous_files.take() {
        return Err(Error::message(question));
    }
    check_new_name(&name)?;
    let expiry = expiry?;
    // The decision checks this too, but only after the builds.
    if let Ok(survey) = &survey {
        survey.project.check(Action::Deploy)?;
    }

    let updates = loaded.project.updates.options().cloned();
    if let (Some(zone), Ok(_)) = (
        updates.as_ref().and_then(|all| all.get("timezone")),
        &survey,
    ) {
        cx.check_deployment(&Default::default())
            .query("timezone", zone)
            .await?;
    }

    let mut source = Source {
        // The user may continue to work during the build.
        commit: git::commit(&loaded.directory, cx.caller.job()).await,
        directory: loaded.directory.clone(),
        stored: loaded.stored().to_vec(),
        ignored_override: loaded.report.ignored_override.clone(),
        scope: loaded.project.restore_points,
        expiry,
        ..Source::default()
    };
    // The leader plans the newest commit, which waits until the other project runs it.
    let only_plans = cx.caller.job().is_some_and(|job| job.plan_only);
    if let Some(promoted) = options.promotion.as_ref().filter(|_| !only_plans) {
        promotion::check_commit(promoted, source.commit.as_ref())?;
    }

    let mut checkout = Checkout::read(&loaded.directory, cx.caller.job());
    source.files = survey.as_ref().ok().map(|survey| {
        translate::origin::read(
            &mut loaded,
            sources,
            &survey.project,
            cx.caller.job(),
            &mut checkout,
            !options.services.is_empty(),
        )
    });
    if let Some(files) = &mut source.files {
        files.record.timeouts = loaded.project.timeout.timeouts;
    }
    let prepared = prepare::run(cx, options, loaded, survey, Stack(&name), checkout)
        .boxed_local()
        .await;
    let prepared = prepared.inspect_err(|_| cx.notes(&source.ignored_override))?;

    let earlier = prepared.survey.history.recipe.as_ref();
    source.recipe = recipe::of(
        &prepared.desired,
        updates,
        source.scope,
        earlier,
        !options.services.is_empty(),
    );
    if let Some(files) = &mut source.files {
        let of_builds = prepared.doubts.defects.iter();
        files
            .defects
            .extend(of_builds.map(|(path, own)| (relative(path, &source.directory), *own)));
        let reasons = files.defects.keys().filter_map(|name| {
            let path = path_clean::clean(source.directory.join(name));
            Some((
                name.clone(),
                prepared.doubts.checkout.reason(&path)?.clone(),
            ))
        });
        files.unfetched = reasons.collect();
        files.record.encrypted = files.defects.keys().cloned().collect();
        files.lasting = crate::plan::lasting::find(&prepared, files, &source.directory);
        let ids = files.lasting.iter().map(|hazard| hazard.id.clone());
        files.record.accepted.extend(ids);
        files.record.mounted = mounted::record(&prepared.desired, &prepared.survey.history);
        if prepared.survey.history.follows_git && cx.caller.job().is_none() {
            let stored = cx
                .follow_status(&name)
                .await?
                .git
                .unwrap_or_default()
                .stored;
            files.record.local = translate::origin::local_versions(&source.directory, &stored);
        }
        source.recipe.sources = serde_json::json!(files.record).to_string();
    }
    Ok(Prepared { source, ..prepared })
}

/// Pins the images, and reads the facts that [`decide`] asks for. The inner error has the aliases
/// with which the files must be translated again.
pub(super) async fn propose(
    cx: &Context,
    mut prepared: Prepared,
    options: &Options,
    consent: &Safety,
) -> Result<Result<Proposal, Vec<DataEntry>>> {
    if !(prepared.source.is_live || options.images.pull) {
        share_digests(cx, &mut prepared).await;
    }

    let existing = &prepared.survey.existing;
    let pins = async {
        if prepared.source.is_live {
            return Ok(Vec::new());
        }
        Submitter::new(cx, options)
            .pin_all(&mut prepared.desired, existing)
            .await
    };
    let (pins, completed) = tokio::try_join!(pins, completed::find(cx, existing))?;
    prepared.survey.existing.completed = completed;
    prepared.survey.existing.lacks_migrations = !prepared.survey.history.unmigrated.is_empty();
    if let Some(since) = cx.caller.job().and_then(Job::applied_since) {
        prepared.is_resumed = true;
        pin::check_pullable(cx, &prepared.desired, &prepared.survey.existing).await?;
        prepared.survey.existing.settled =
            completed::since(cx, &prepared.desired, &prepared.survey.existing, since).await?;
    }
    if prepared
        .source
        .files
        .iter()
        .any(|files| files.is_live_commit)
        && !prepared.survey.existing.lacks_migrations
    {
        prepared.survey.existing.settled = prepared
            .desired
            .specs()
            .map(|spec| spec.name.clone())
            .collect();
    }
    // The user knows that a built image is in no registry.
    cx.notes(
        pins.iter()
            .filter(|(_, is_pinned)| !is_pinned)
            .map(|(note, _)| note),
    );

    loop {
        match decide(&prepared, options, consent)? {
            Decision::Ready(decided) => {
                // An undo must know whether the new images may have converted data.
                prepared
                    .survey
                    .history
                    .storage
                    .images
                    .extend(prepared.findings.images.take().unwrap_or_default());
                return complete(cx, prepared, *decided, options)
                    .boxed_local()
                    .await
                    .map(Ok);
            }
            Decision::Carry(aliases) => return Ok(Err(aliases)),
            Decision::Unpinned(image) => return Err(pin::explain_unpinned(cx, &image).await),
            Decision::LookUp(lookup) => {
                hazards::answer(
                    cx,
                    &prepared.survey.stack(),
                    lookup,
                    &mut prepared.findings,
                    options.with_registry_auth,
                )
                .await?;
            }
            Decision::Compare(commits) => {
                let ([checkout, live], source) = (&*commits, &prepared.source);
                prepared.behind =
                    git::behind(&source.directory, checkout, live, source.expiry.is_some()).await;
                prepared.is_compared = true;
            }
        }
    }
}

/// Gives each new user of a tag the digest that the project runs.
pub(super) async fn share_digests(cx: &Context, prepared: &mut Prepared) {
    let Some(earlier) = &prepared.survey.history.recipe else {
        return;
    };

    for newcomer in digests::newcomers(&prepared.desired, &prepared.survey.existing, earlier) {
        if pin::is_rebuilt(cx, &newcomer.image).await {
            continue;
        }

        let mut services = prepared.desired.services.iter_mut();
        if newcomer.is_untrusted {
            prepared.newcomers.push(newcomer);
        } else if let Some(new) = services.find(|new| new.spec.name == newcomer.service) {
            new.spec.container_mut().image = newcomer.image;
        }
    }
}

/// Adds the lines that need requests.
async fn complete(
    cx: &Context,
    prepared: Prepared,
    decided: Decided,
    options: &Options,
) -> Result<Proposal> {
    let Prepared {
        survey,
        mut source,
        mut notes,
        builds,
        ..
    } = prepared;
    // Only the decision knows which services keep their deployed images.
    if let (Some(files), Some((settings, users))) = (&mut source.files, builds) {
        files.record.builds = Some(promotion::record(
            settings,
            &users,
            &decided.desired,
            &survey.stack(),
        ));
        source.recipe.sources = serde_json::json!(files.record).to_string();
    }
    let mut plan = decided.plan;
    cx.notes(&decided.notes);

    let rehearsal =
        rehearsal::prepare(decided.rehearsal, &mut plan, Submitter::new(cx, options)).await?;
    if decided.has_changes {
        notes.carried.retain(|line| !plan.data.contains(line));
        let lines = notes
            .lines(cx, options, &plan, &decided.desired, &survey.existing)
            .await;
        plan.notes.extend(lines);
    }

    // A deployment with a cause keeps the live commit, and pauses no updates.
    let only_renews = options.with_registry_auth
        && survey.history.follows_git
        && source.cause.is_empty()
        && options.lifetime.is_none()
        && survey.history.recipe.iter().any(|old| {
            (&old.updates, &old.restore_points)
                == (&source.recipe.updates, &source.recipe.restore_points)
        })
        && origin::changes(&plan, &survey.existing.networks).is_empty();
    let origin = if only_renews {
        Origin::caused_by("registry credentials")
    } else {
        Origin {
            commit: source.commit,
            cause: source.cause,
            promoted_from: options.promotion.iter().map(Promotion::origin).collect(),
            recipe: Some(source.recipe),
            lifetime: options.lifetime.unwrap_or(0),
            ..Origin::default()
        }
    };
    Ok(Proposal {
        survey,
        plan,
        hazards: decided.hazards,
        names: decided.names,
        rehearsal,
        origin,
        options: options.clone(),
        ..Proposal::default()
    })
}
