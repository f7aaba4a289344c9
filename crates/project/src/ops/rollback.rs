//! Plans a rollback. The web page calls this in daemons, so it reads no file or variable.

use shoal_api_types::{
    client::{Client, DataKind},
    wire::ServiceSpec,
};
use shoal_types::object::project::Action;

use crate::{
    error::{Error, Result},
    model::{history::Record, options::Options, stack::Stack, survey::Survey},
    plan::{
        adjust,
        hazards::{secrets::kept_logins, view::View},
        proposal::Proposal,
        rollback,
        variables::kept,
    },
    run::{context::Context, groups, hazards, survey::Manager},
    translate::variables::checks::rollback_notes,
};

/// Plans the return to the deployment `number`, or to the one before the running one.
pub async fn plan(
    cx: &Context,
    name: &str,
    number: Option<u64>,
    keeps_variables: bool,
    options: Options,
) -> Result<Proposal> {
    let (manager, survey) =
        tokio::join!(Manager::read(cx), Box::pin(Survey::read(cx, name, false)));
    let (_, survey) = (manager?, survey?);
    survey.check(Action::Deploy)?;
    let record = survey
        .history
        .target(number, &survey.existing.services)?
        .clone();
    let is_default = number.is_none();
    Box::pin(of_record(
        cx,
        survey,
        record,
        (keeps_variables, is_default),
        options,
    ))
    .await
}

/// Plans the return to `record`, which `is_default` if the user has not named it.
pub(super) async fn of_record(
    cx: &Context,
    survey: Survey,
    mut record: Record,
    (keeps_variables, is_default): (bool, bool),
    options: Options,
) -> Result<Proposal> {
    let name = survey.name.as_str();
    let (stack, now, history) = (&Stack(name), survey.snapshot(), &survey.history);

    let mut notes = Vec::new();
    for spec in &mut record.services {
        notes.extend(replace_removed_files(cx, spec).await?);
    }
    if keeps_variables {
        kept::apply(&mut record.services, &now.services, stack, survey.stored())?;
    }

    let (mut plan, names) = rollback::plan(&record, history, &now)?;
    adjust::resume(&mut plan, &survey);
    if keeps_variables && is_default && history.unfinished.is_none() && plan.lines().is_empty() {
        return Err(Error::message(format!(
            "with the current variables, deployment {} is the same as the running one. Give --rollback the number of an earlier one from: shoal project -p {name} history",
            record.number
        )));
    }

    notes.extend(rollback_notes(&plan, stack, survey.stored()).filter(|_| !keeps_variables));
    plan.notes.extend(notes);
    let forecast = groups::check_rollback(cx, &mut plan).await?;

    let mut view = View::of(&survey, &plan);
    (view.empty_volumes, view.stranded) = (&forecast.empty_volumes, &forecast.stranded);
    let mut hazards = hazards::of(cx, stack, view).await?;
    if !keeps_variables {
        hazards.extend(kept_logins(&record, &survey.existing));
    }

    // Only the names in a Compose file can stand for other volumes.
    for hazard in &mut hazards {
        hazard.carry = None;
    }

    Ok(Proposal {
        survey,
        plan,
        hazards,
        names,
        restored: Some(record),
        options,
        ..Proposal::default()
    })
}

/// Points `spec` to the current content of each secret and config whose recorded content is gone,
/// and returns a plan line for it. The oldest records do not keep their content.
async fn replace_removed_files(api: &Client, spec: &mut ServiceSpec) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let container = spec.container_mut();
    let lists = [&mut container.secrets, &mut container.configs];
    for (kind, files) in DataKind::ALL.into_iter().zip(lists) {
        // Records keep the values of variables, and a project may have hundreds.
        for file in files
            .iter_mut()
            .filter(|file| !file.target().starts_with(shoal_types::variable::TARGET))
        {
            match api.data_object(kind, file.id()).await {
                Err(error) if error.is_not_found() => {}
                found => {
                    found?;
                    continue;
                }
            }
            let (noun, name) = (kind.singular(), file.source().to_owned());
            let current = api.data_object(kind, &name).await.map_err(|error| {
                Error::from(error).wrap(
                    format!("failed to find the {noun} {name} of that deployment: "),
                    "",
                )
            })?;
            notes.push(format!(
                "Keep the current content of {noun} {name}, because the old content was removed"
            ));
            match kind {
                DataKind::Secret => file.secret_id = current.id,
                DataKind::Config => file.config_id = current.id,
            }
        }
    }
    Ok(notes)
}
