//! `shoal deploy --update-images`: deploys the new images of the deployed tags, without any file.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use shoal_api_types::{
    client::Client,
    wire::{DeployedService, DeploymentVerdict, ImageState, ImageStatus},
};
use shoal_types::{image::tag_of, object::project::Action};

use crate::{
    error::{Error, Result},
    model::{
        desired::Desired, existing::Existing, history::History, notes::Notes, options::Options,
        pre_start, stack::Stack,
    },
    plan::{
        decide::{Prepared, Source},
        images::{Images, Update, check_answers},
        proposal::Proposal,
        recipe,
        safety::Safety,
    },
    run::{context::Context, dry_run, survey::FullSurvey},
    text::human,
    translate::platforms::Architectures,
};

/// Lets the leader compare the images of `stack` with their registries.
pub async fn look_up(api: &Client, stack: &str) -> Result<Vec<ImageStatus>> {
    Ok(api.stack_images(stack).await?)
}

pub fn describe(image: &ImageStatus) -> String {
    let text = match &image.state {
        ImageState::Current => "up to date",
        ImageState::Outdated if image.is_excluded => "outdated (shoal.updates=false)",
        ImageState::Outdated if !image.update.is_empty() => {
            return format!("outdated ({})", image.update);
        }
        ImageState::Built => "not checked: built or loaded in the cluster",
        ImageState::Pinned => "not checked: pinned to a digest in the file",
        ImageState::Unresolved => "not checked: deployed without a digest",
        ImageState::Error => "error: the lookup failed",
        other => other.as_str(),
    };
    text.to_owned()
}

/// Returns the images that the tags of the services `keys`, or of all services, name now.
pub async fn newest(cx: &Context, name: &str, keys: &[String]) -> Result<Images> {
    let stack = Stack(name);
    let (all, history) = tokio::try_join!(look_up(cx, name), History::read(cx, &stack))?;
    if all.is_empty() {
        return Err(Error::message(format!(
            "project {name} is not deployed on {}: run shoal deploy",
            cx.endpoint()
        )));
    }

    let selected = select(all, &history, &stack, keys)?;
    check_answers(&selected)?;
    let recorded = history
        .records
        .last()
        .filter(|_| history.unfinished.is_some());
    let mut images = Images::new();
    for status in selected {
        // An interrupted update has submitted this image, and has not seen it work.
        let mut specs = recorded.iter().flat_map(|record| &record.services);
        let is_unfinished =
            specs.any(|spec| spec.name == status.service && spec.image() != status.image);
        match status.state {
            ImageState::Outdated if !status.is_excluded => {
                images.extend([(status.service, status.newest)]);
            }
            ImageState::Current => {
                images.extend(is_unfinished.then_some((status.service, status.image)));
            }
            _ => cx.note(format!("{} is {}", status.service, describe(&status))),
        }
    }

    Ok(images)
}

/// Returns the services `keys` with their migrations, or all services if there are no keys.
fn select(
    mut all: Vec<ImageStatus>,
    history: &History,
    stack: &Stack<'_>,
    keys: &[String],
) -> Result<Vec<ImageStatus>> {
    let mut pending = Vec::new();
    for key in keys {
        let name = stack.scope(&key.replace('.', "-"));
        let status = all
            .iter_mut()
            .find(|status| status.service == name)
            .ok_or_else(|| {
                Error::message(format!(
                    "project {} has no service {key:?}. List them with: shoal project outdated",
                    stack.0
                ))
            })?;
        status.is_excluded = false;
        pending.push(name);
    }

    let mut names = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let entry = history
            .recipe
            .as_ref()
            .and_then(|recipe| recipe.services.get(&name));
        if names.insert(name) {
            pending.extend(entry.into_iter().flat_map(|entry| entry.migrations.clone()));
        }
    }
    all.retain(|status| keys.is_empty() || names.contains(&status.service));
    all.retain(|status| !status.is_excluded || status.state == ImageState::Outdated);
    Ok(all)
}

/// Plans the deployment of exactly these pinned `images`.
pub async fn plan(
    cx: &Context,
    name: &str,
    images: &Images,
    options: Options,
    consent: &Safety,
) -> Result<Proposal> {
    let tags: BTreeSet<_> = images.values().map(|image| tag_of(image)).collect();
    let cause = human::ellipsis(&format!("update {}", Vec::from_iter(tags).join(" ")), 100);
    plan_with(cx, name, images, cause, options, consent).await
}

/// Like [`plan`], with the `cause` for the project's history.
pub(super) async fn plan_with(
    cx: &Context,
    name: &str,
    images: &Images,
    cause: String,
    mut options: Options,
    consent: &Safety,
) -> Result<Proposal> {
    let (stack, full) = (
        Stack(name),
        FullSurvey::read(cx, name, false).boxed_local().await?,
    );
    let (cluster, survey) = (full.manager.cluster(), &full.project);
    let stored = survey.stored().to_vec();
    survey.check(Action::Update)?;

    let mut recipe = survey.history.recipe.clone().unwrap_or_default();
    let update = Update {
        stack: &stack,
        existing: &survey.existing,
        history: &survey.history,
        recipe: &recipe,
        stored: &stored,
        images,
        is_admin: full.sees_cluster,
    };
    let desired = update.desired()?;
    if update.left_out().next().is_some() {
        update.check_dependents(&look_up(cx, name).await?)?;
    }
    let verdict = check(cx, &stack, &desired, &survey.existing).await?;

    recipe.is_partial = true;
    recipe
        .services
        .retain(|service, _| images.contains_key(service));
    let scope = recipe::SCOPES
        .iter()
        .find(|(text, _)| *text == recipe.restore_points);
    let source = Source {
        cause,
        scope: scope.map(|(_, scope)| *scope).unwrap_or_default(),
        stored,
        recipe,
        is_live: true,
        ..Source::default()
    };

    let prepared = Prepared {
        architectures: Architectures::of(&full),
        is_unattended: full.is_unattended,
        survey: full.project,
        desired,
        source,
        notes: Notes {
            cluster,
            ..Notes::default()
        },
        snapshot_volumes: verdict.snapshot_volumes,
        has_protected_data: verdict.has_protected_data,
        ..Prepared::default()
    };

    options.services = images.keys().cloned().collect();
    let proposed = super::deploy::propose(cx, prepared, &options, consent)
        .boxed_local()
        .await?;
    proposed
        .map_err(|_| Error::NeedsFiles("carrying data over needs the project's files".to_owned()))
}

/// Asks whether the leader would accept the update, and which data it can save before that.
async fn check(
    cx: &Context,
    stack: &Stack<'_>,
    desired: &Desired,
    existing: &Existing,
) -> Result<DeploymentVerdict> {
    let mut request = dry_run::services(desired, existing, stack, false);
    let others = existing
        .services
        .iter()
        .filter(|old| !desired.has_service(&old.spec.name) && !pre_start::is_job(&old.spec));
    request.services.extend(others.map(|old| DeployedService {
        id: Some(old.id.clone()),
        spec: old.spec.clone(),
    }));

    let verdict = cx.check_deployment(&request).await?;
    match verdict.problems.first() {
        Some(problem) => Err(Error::message(format!(
            "{}: {}. Nothing was changed",
            problem.name, problem.message
        ))),
        None => Ok(verdict),
    }
}
