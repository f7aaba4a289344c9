//! Decides the plan and the hazards of a deployment.

use std::{collections::BTreeSet, path::PathBuf};

use shoal_api_types::wire::{DataEntry, DeploymentCommit, Recipe, Variable};
use shoal_compose::restore_points::PointScope;
use shoal_types::object::project::Action;

use super::{
    adjust, completed, differences, digests,
    hazards::{self, view::View},
    migrated, mounted,
    provenance::Provenance,
    recipe, rehearsal,
    safety::Safety,
    snapshots,
    steps::{self, Mode},
};
use crate::{
    error::{Error, Result},
    model::{
        desired::Desired,
        existing::Existing,
        files::Files,
        forecast::Forecast,
        hazard::{Behind, Hazard, Kind},
        history::History,
        notes::Notes,
        options::Options,
        places::Storage,
        pre_start,
        spec::{self, mounts},
        step::{Plan, Step},
        survey::Survey,
    },
    translate::{build_inputs::Doubts, migration_record, platforms::Architectures, route_order},
};

/// What a release needs to know about the origin of its objects.
#[derive(Default)]
pub(crate) struct Source {
    pub commit: Option<DeploymentCommit>,
    /// The checkout that has `commit`.
    pub directory: PathBuf,
    /// Why the stack is deployed without its files, or empty.
    pub cause: String,
    pub stored: Vec<Variable>,
    /// The note about an override file that was not read.
    pub ignored_override: Option<String>,
    pub scope: PointScope,
    pub recipe: Recipe,
    /// `None` without the project's files.
    pub files: Option<Files>,
    /// The specs come from the cluster, and their images are final.
    pub is_live: bool,
    /// The plan's line about the stack's expiry.
    pub expiry: Option<String>,
}

/// The inputs of a decision. The images of `desired` are built and pinned.
#[derive(Default)]
pub(crate) struct Prepared {
    /// For all services from files: the settings of the builds, and the services that use them.
    pub builds: Option<(
        super::promotion::Settings,
        std::collections::BTreeSet<String>,
    )>,
    pub survey: Survey,
    pub desired: Desired,
    pub source: Source,
    pub forecast: Forecast,
    pub architectures: Architectures,
    pub notes: Notes,
    /// The existing volumes that support snapshots.
    pub snapshot_volumes: Vec<String>,
    pub has_protected_data: bool,
    pub doubts: Doubts,
    /// The services whose `pull_policy` asks for a lookup that has failed.
    pub unpulled: BTreeSet<String>,
    /// The services that may not take the digest which the others have for their tag.
    pub newcomers: Vec<digests::Newcomer>,
    /// `None` without the project's files.
    pub provenance: Option<Provenance>,
    /// The leader has started the deployment.
    pub is_unattended: bool,
    /// An earlier run of that update has begun to change production.
    pub is_resumed: bool,
    /// Whether the checkout has been compared with the live commit, which gave `behind`.
    pub is_compared: bool,
    pub behind: Option<Behind>,
    pub findings: hazards::Findings,
}

pub(crate) enum Decision {
    Ready(Box<Decided>),
    /// Add the answer to [`Prepared::findings`], and decide again.
    LookUp(hazards::Lookup),
    /// Compare the checkout's commit with the live one, and decide again.
    Compare(Box<[DeploymentCommit; 2]>),
    /// Translate the files again with these aliases.
    Carry(Vec<DataEntry>),
    /// This image has no digest, and nobody would read a warning. Fail with the registry's error.
    Unpinned(String),
}

pub(crate) struct Decided {
    pub desired: Desired,
    pub plan: Plan,
    pub names: Vec<String>,
    pub hazards: Vec<Hazard>,
    pub rehearsal: rehearsal::Decision,
    pub has_changes: bool,
    /// Notes that are not part of the plan.
    pub notes: Vec<String>,
}

/// Decides a deployment, or names a fact that it lacks.
pub(crate) fn decide(prepared: &Prepared, options: &Options, safety: &Safety) -> Result<Decision> {
    let Prepared {
        survey,
        source,
        forecast,
        ..
    } = prepared;
    let (existing, history) = (&survey.existing, &survey.history);
    let (mut desired, mut hazards, mut notes) = (prepared.desired.clone(), Vec::new(), Vec::new());
    survey.check(if prepared.is_unattended {
        Action::Update
    } else {
        Action::Deploy
    })?;

    hold_images(&mut desired, prepared, options)?;
    if let Some(image) = unpinned(&desired, existing).filter(|_| prepared.is_unattended) {
        return Ok(Decision::Unpinned(image.to_owned()));
    }
    let restrictions = prepared.architectures.check(&mut desired, existing)?;
    if !source.is_live {
        migration_record::keep(&mut desired, existing);
    }
    if let Some(provenance) = &prepared.provenance {
        hazards = provenance.apply(
            &mut desired,
            existing,
            history,
            options.images,
            prepared.is_unattended,
            &mut notes,
        )?;
    }
    mounted::restart_edited(&mut desired, survey);
    let completions = completed::keep(&mut desired, existing);

    let (mut plan, names) = plan(&mut desired, existing, history, options);
    adjust::resume(&mut plan, survey);
    if prepared.is_unattended {
        // The jobs tell a retry which migrations have finished.
        plan.steps
            .sort_by_key(|step| matches!(step, Step::RemoveJobs { .. }));
    }
    snapshots::add(&mut plan, &prepared.snapshot_volumes);
    snapshots::add_point(
        &mut plan,
        existing,
        &desired.edited,
        source.scope,
        prepared.has_protected_data,
    );
    let following = recipe::change(history.recipe.as_ref(), &source.recipe);
    plan.notes
        .extend(following.filter(|_| history.fork.is_none()));
    let has_changes = !plan.lines().is_empty();

    let mut view = View::of(survey, &plan).with_project(&desired);
    (view.variables, view.empty_volumes, view.stranded) =
        (&source.stored, &forecast.empty_volumes, &forecast.stranded);
    let live = history
        .commit
        .clone()
        .or_else(|| migrated::commit(existing));
    if let (Some(checkout), Some(live), true) = (&source.commit, live, has_changes) {
        if !prepared.is_compared {
            return Ok(Decision::Compare(Box::new([checkout.clone(), live])));
        }
        (view.has_commits, view.behind) = (history.commit.is_some(), prepared.behind.clone());
    }
    match hazards::assess(view, &prepared.findings) {
        Ok(found) => hazards.extend(found),
        Err(lookup) => return Ok(Decision::LookUp(lookup)),
    }

    for absent in &desired.absent_files {
        let is_deployed = desired.specs().any(|spec| spec.name == absent.service);
        if is_deployed && hazards.iter().all(|other| other.id != absent.id) {
            hazards.push(absent.clone());
        }
    }
    if !prepared.is_unattended {
        hazards.extend(digests::unpulled(&desired, &prepared.unpulled));
        hazards.extend(
            prepared
                .newcomers
                .iter()
                .filter_map(|own| digests::diverged(&desired, own)),
        );
    }
    if let Some(files) = &source.files {
        hazards.extend(files.hazards(survey, &desired, &plan));
    }
    hazards.retain(|hazard| !recipe::is_return(hazard, &desired, history.recipe.as_ref()));
    for hazard in &mut hazards {
        if hazard.kind == Kind::Behind && prepared.is_unattended {
            hazard.text = format!(
                "the followed branch or tag lacks the live commit {:.7}, so it would revert that release. Push that commit, or restore its tag",
                hazard.id.trim_start_matches(&Kind::Behind.id(""))
            );
        }
        hazard.carry.take_if(|entry| {
            options
                .carried
                .iter()
                .any(|other| other.alias == entry.alias)
        });
    }
    migrated::check(options, &desired, existing, &mut hazards)?;

    if options.carries_data {
        let carried = carry_all(&hazards, safety)?;
        if !carried.is_empty() {
            return Ok(Decision::Carry(carried));
        }
        if prepared.notes.carried.is_empty() {
            check_not_too_late(&history.storage, &desired)?;
        }
    }

    let expires = source.expiry.is_some() && options.lifetime.is_none_or(|lifetime| lifetime > 0);
    let mut rehearsal =
        options
            .rehearsal
            .decide(&desired, existing, &plan, &history.storage, expires)?;
    // A second rehearsal would migrate data that is already migrated.
    let has_begun = history.unfinished.is_some()
        || !existing.settled.is_empty()
        || existing
            .services
            .iter()
            .any(|old| pre_start::is_job(&old.spec));
    if prepared.is_resumed && has_begun && rehearsal != rehearsal::Decision::Off {
        rehearsal = rehearsal::Decision::Skip("an earlier run has begun to deploy this revision");
    }
    let mut decided = Decided {
        desired,
        plan,
        names,
        hazards,
        rehearsal,
        has_changes,
        notes,
    };
    decided.describe(prepared, options, [completions, restrictions].concat());
    Ok(Decision::Ready(Box::new(decided)))
}

impl Decided {
    /// Adds the lines about data, and the `remarks`. A plan without changes gets no lines.
    fn describe(&mut self, prepared: &Prepared, options: &Options, remarks: Vec<String>) {
        let (plan, source) = (&mut self.plan, &prepared.source);
        if !options.carried.is_empty() {
            plan.data.extend(prepared.notes.carried.clone());
        }

        let remarks = source.expiry.iter().cloned().chain(remarks);
        if self.has_changes {
            let used = prepared.forecast.lines.iter().filter(|(volume, _)| {
                options.services.is_empty()
                    || self
                        .desired
                        .specs()
                        .flat_map(mounts)
                        .any(|mount| mount.source == **volume)
            });
            plan.data.extend(used.map(|(_, line)| line.clone()));
            plan.notes.extend(remarks);
        } else {
            self.notes.extend(remarks);
        }

        if !self.has_changes || !differences::is_routine(plan, &prepared.survey.existing.networks) {
            self.notes.extend(source.ignored_override.clone());
        }
    }
}

/// Keeps the digests that automatic updates have deployed.
fn hold_images(desired: &mut Desired, prepared: &Prepared, options: &Options) -> Result {
    let (existing, source) = (&prepared.survey.existing, &prepared.source);
    let earlier = prepared.survey.history.recipe.as_ref();
    let Some(earlier) = earlier.filter(|_| !source.is_live && !options.images.pull) else {
        return Ok(());
    };

    if earlier.updates.is_none() && source.recipe.updates.is_none() {
        recipe::hold_one_shots(desired, existing, earlier, &prepared.notes.images);
        return Ok(());
    }
    recipe::hold_images(desired, existing, earlier, !prepared.is_unattended);
    recipe::check_same_digests(desired, existing, earlier)
}

/// Finds a new image without a digest.
fn unpinned<'a>(desired: &'a Desired, existing: &Existing) -> Option<&'a str> {
    let found = desired.specs().find(|new| {
        !new.image().contains('@')
            && existing
                .service(&new.name)
                .is_none_or(|old| old.spec.image() != new.image())
    });
    Some(found?.image())
}

/// Returns the steps, and the names of the services to record. The images must be pinned already.
pub(crate) fn plan(
    desired: &mut Desired,
    existing: &Existing,
    history: &History,
    options: &Options,
) -> (Plan, Vec<String>) {
    steps::initializers_first(&mut desired.services);
    route_order::apply(&mut desired.services, &existing.services);
    let plan = steps::plan(desired, existing, Mode::Project, options.prunes);

    // The record of a deployment of some services still describes the whole stack.
    let last = history
        .records
        .last()
        .filter(|_| !options.services.is_empty());
    let mut names: Vec<_> = last
        .iter()
        .flat_map(|record| &record.services)
        .map(|spec| spec.name.clone())
        .collect();
    names.retain(|name| existing.service(name).is_some() && !desired.removes(name, options.prunes));
    for spec in desired.specs() {
        if !spec::runs_once(spec)
            && !desired.must_complete(&spec.name)
            && !names.contains(&spec.name)
        {
            names.push(spec.name.clone());
        }
    }
    (plan, names)
}

/// Returns the aliases that `--carry-data` adds. Fails if data would stay behind all the same.
fn carry_all(hazards: &[Hazard], safety: &Safety) -> Result<Vec<DataEntry>> {
    let mut open = hazards
        .iter()
        .filter(|hazard| hazard.detached.is_some() && !safety.accepts(hazard));
    let carried: Vec<_> = open
        .clone()
        .filter_map(|hazard| hazard.carry.clone())
        .collect();
    match open.next() {
        Some(hazard)
            if carried.is_empty()
                && hazard
                    .detached
                    .iter()
                    .any(|entry| entry.source.starts_with('/')) =>
        {
            Err(Error::message(format!(
                "cannot carry the data over: {}. Nothing was deployed\n\
             --carry-data does not apply to a host path. To keep its data, mount that path again",
                hazard.text
            )))
        }
        Some(hazard) if carried.is_empty() => Err(Error::message(format!(
            "cannot carry the data over: {}. Nothing was deployed\n\
             --carry-data needs an ordinary volume in place of the old one, at the same path and in all services. \
             If the new volume already has files, remove it or choose another name. Copy other data with shoal volume export and import",
            hazard.text
        ))),
        _ => Ok(carried),
    }
}

/// Fails if `--carry-data` comes after the deployment that has detached the data.
pub(crate) fn check_not_too_late(storage: &Storage, desired: &Desired) -> Result {
    let is_mounted = |source: &str| {
        desired
            .specs()
            .flat_map(mounts)
            .any(|mount| mount.source == source)
    };
    match storage
        .detached()
        .find(|entry| !entry.is_accepted && !is_mounted(&entry.source))
    {
        Some(entry) => Err(Error::message(format!(
            "an earlier deployment has already detached {}, so there is nothing to carry over. Return to that data first, with shoal deploy --rollback",
            entry.source
        ))),
        None => Ok(()),
    }
}
