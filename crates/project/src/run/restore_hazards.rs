//! Finds the hazards of a restore. The leader calls this for every request, whoever has sent it.

use shoal_api_types::wire::ServiceSpec;
use shoal_types::object::project::Activity;

use super::{context::Context, hazards};
use crate::{
    error::Result,
    model::{
        hazard::{Hazard, Kind},
        history::Record,
        places::with_volumes_of,
        step::{Plan, Step, Submission},
        survey::Survey,
    },
    plan::hazards::{access, data, discarded, view::View},
};

/// What a restore would change.
#[derive(Debug, Default)]
pub struct Restoration {
    /// The services that the project had at the point.
    pub saved: Vec<ServiceSpec>,
    /// The services that it has afterwards. `None` if it keeps the current ones.
    pub installed: Option<Vec<ServiceSpec>>,
    /// The names of the secrets that get other content.
    pub changed_secrets: Vec<String>,
    /// The volumes that are replaced.
    pub volumes: Vec<String>,
    /// The point has all volumes.
    pub is_complete: bool,
    /// The point has the state that a restore has replaced, so its secrets may be the newer ones.
    pub is_undo: bool,
}

pub async fn find(cx: &Context, name: &str, restore: &Restoration) -> Result<Vec<Hazard>> {
    let survey = Box::pin(Survey::read(cx, name, false)).await?;
    let mut found = match &restore.installed {
        Some(specs) => of_services(cx, &survey, restore, specs).await?,
        None => of_data(cx, &survey, &restore.saved).await?,
    };

    // Every restore stops all tasks.
    let (usage, view) = (
        hazards::usage(cx, name).await?,
        View::of(&survey, &Plan::default()),
    );
    found.extend(usage.iter().flat_map(discarded::databases));
    found.extend(data::displaced(&view, &usage));
    Ok(found)
}

/// Compares the current services with those that return together with their data.
async fn of_services(
    cx: &Context,
    survey: &Survey,
    restore: &Restoration,
    specs: &[ServiceSpec],
) -> Result<Vec<Hazard>> {
    // The point may be older than all deployments that are still recorded.
    let point = Record {
        services: specs.to_vec(),
        ..Record::default()
    };
    let records = [&[point], &survey.history.records[..]].concat();

    let mut view = View::of(survey, &equivalent_plan(survey, specs));
    if !restore.is_undo {
        (view.records, view.reverted) = (&records, &restore.changed_secrets);
    }
    let dropped = access::dropped(&view);

    let mut found = hazards::of(cx, &survey.stack(), view).await?;
    // The services of a failed restore have never run, so they have not converted any data.
    let repairs_restore = restore.is_undo && survey.activity() == Activity::PartlyRestored;
    // The data returns together with the mounts and images that belong to it.
    let keeps_data = |service: &str| {
        let own = specs.iter().filter(|spec| spec.name == service);
        let mut places = own.flat_map(|spec| {
            let spec = with_volumes_of(spec.clone(), survey.existing.service(service));
            survey.history.storage.written(&spec)
        });
        !restore.is_complete
            && !repairs_restore
            && places.any(|place| !restore.volumes.contains(&place.source))
    };
    found.retain(|hazard| match hazard.kind {
        Kind::Writers | Kind::Expose | Kind::Secret => true,
        Kind::Upgrade | Kind::Downgrade => keeps_data(&hazard.service),
        _ => false,
    });
    for hazard in found.iter_mut().filter(|own| own.kind == Kind::Secret) {
        hazard.text += ". To keep the current values, pass --data-only to shoal project restore";
    }
    found.extend(dropped);
    Ok(found)
}

/// Compares the services that wrote the data of the point with those that would now open it.
async fn of_data(cx: &Context, survey: &Survey, saved: &[ServiceSpec]) -> Result<Vec<Hazard>> {
    let mut view = View::of(survey, &Plan::default());
    let writers = saved.iter().filter_map(|spec| {
        let current = survey.existing.service(&spec.name)?;
        Some(with_volumes_of(spec.clone(), Some(current)))
    });
    view.before = writers.collect();

    // The order of the deployments shows whether a rebuilt image is the newer one. An image that no
    // record has any more precedes them all.
    let recorded = &survey.history.records;
    let is_recorded = |old: &&ServiceSpec| {
        let mut specs = recorded.iter().flat_map(|record| &record.services);
        specs.any(|spec| spec.image() == old.image())
    };
    let forgotten = Record {
        services: saved
            .iter()
            .filter(|old| !is_recorded(old))
            .cloned()
            .collect(),
        ..Record::default()
    };
    let records = [&[forgotten], &recorded[..]].concat();
    (view.records, view.is_release) = (&records, true);

    let mut found = hazards::of(cx, &survey.stack(), view).await?;
    found.retain(|own| {
        matches!(own.kind, Kind::Upgrade | Kind::Downgrade) || own.detached.is_some()
    });
    Ok(found)
}

/// Returns the steps that would install `specs`.
fn equivalent_plan(survey: &Survey, specs: &[ServiceSpec]) -> Plan {
    let mut plan = Plan::default();
    let services = survey.existing.services.iter();
    let removed = services.filter(|old| specs.iter().all(|new| new.name != old.spec.name));
    plan.remove(removed.collect(), false);

    let submissions = specs
        .iter()
        .map(|new| Submission::new(survey.existing.service(&new.name), new.clone()));
    plan.steps
        .extend(submissions.map(Box::new).map(Step::Submit));
    plan
}
