//! The everyday changes to one project.

use std::collections::BTreeMap;

use shoal_api_types::wire::{
    AccessRole, BackupRunRequest, FollowPhase, MaintenanceSpec, OverviewQuery, OverviewTable,
    StackRow, VariableChange, VariableSpec, VariableUpdate,
};
use shoal_project::{
    error::{Error, Result},
    model::{event::Channel, journal::Origin, options::Options, stack::Stack, survey::Survey},
    ops,
    plan::{
        adjust::Adjustment,
        variables::{set, unset},
    },
    run::context::Context,
    text::shell::quote_if_needed,
};
use shoal_types::{
    object::{PROJECT_BACKUP, Sensitive},
    spec::Cidr,
};

use super::run::{Run, flags};
use crate::{
    action::InvalidAction,
    job::{Job, Review},
};

/// Fails unless the project exists, and the viewer may see it.
pub(super) async fn require(cx: &Context, name: &str) -> Result<StackRow> {
    Stack::checked(name)?;
    let query = OverviewQuery {
        tables: vec![OverviewTable::Stacks],
        stack: name.to_owned(),
        details: true,
        ..OverviewQuery::default()
    };
    cx.overview(&query)
        .await?
        .stacks
        .pop()
        .ok_or_else(|| Error::message(format!("The project {name} does not exist.")))
}

/// Without a number, it returns to the deployment before the live one.
pub(super) async fn roll_back(cx: &Context, run: &Run) -> Result {
    let (name, item) = (run.target(), run.form.get("item"));
    let number = Some(item)
        .filter(|text| !text.is_empty())
        .map(str::parse)
        .transpose();
    let number = number.map_err(|_| Error::message("The deployment's number is not valid."))?;

    let mut proposal = Box::pin(ops::rollback::plan(
        cx,
        name,
        number,
        false,
        Options::default(),
    ))
    .await?;
    let number = proposal.restored.as_ref().map_or(0, |record| record.number);
    proposal.origin = Origin::caused_by("web page");
    proposal.remarks.push(format!(
        "This returns to deployment {number}. Migrations are not undone, and no volume is deleted."
    ));
    if cx.follow_status(name).await?.phase != FollowPhase::Off {
        proposal
            .remarks
            .push("Automatic updates pause until you resume them.".to_owned());
    }

    let command = format!(
        "shoal deploy -p {} --rollback {number}",
        quote_if_needed(name)
    );
    run.confirm_and_apply(cx, &proposal, command).await
}

pub(super) async fn cancel(cx: &Context, run: &Run) -> Result {
    let name = run.target();
    let history = cx.deployment_history(name).await?;
    let entry = ops::control::subject(&history, name);
    let Some(entry) = entry.filter(|_| history.active.is_some() || history.is_partial) else {
        return cx.line(format!("No deployment is changing {name}."));
    };

    // The number is part of the plan, so a form that was left open cancels no later deployment.
    let lines = vec![
        format!("Stop deployment {} by {}, and its migrations.", entry.id, entry.deployer()),
        "Return the services to their previous versions. Migrations that have finished are not undone.".to_owned(),
    ];
    run.confirm_lines(
        lines,
        format!("shoal deploy -p {} --cancel", quote_if_needed(name)),
    )?;
    Box::pin(ops::control::cancel(cx, name, false)).await
}

pub(super) async fn variable(cx: &Context, run: &Run) -> Result {
    let (form, survey) = (
        &run.form,
        Box::pin(Survey::read(cx, run.target(), false)).await?,
    );
    let (name, scopes) = (
        form.get("item").trim().to_owned(),
        [form.get("service").to_owned()],
    );
    let rest = format!(
        "{}{}{}{}",
        quote_if_needed(&name),
        flags("service", &scopes),
        run.switch("plain"),
        run.switch("stage")
    );

    let (verb, changes) = if run.job == Job::SetVariable {
        set::check_new_name(&name, "the form")?;
        let value = set::entered(form.get("value"));
        if value.is_empty() {
            cx.note("WARNING: the new value is empty");
        }
        let given = VariableChange {
            spec: VariableSpec {
                name,
                overrides: true,
                is_plain: form.is_set("plain"),
                ..VariableSpec::default()
            },
            value: Some(Sensitive(value.to_owned())),
            ..VariableChange::default()
        };
        let (changes, notes) = set::changes(
            &survey.stack(),
            &scopes,
            &[given],
            survey.stored(),
            &survey.existing.services,
            BTreeMap::new(),
        )?;
        cx.notes(notes);
        ("set", changes)
    } else {
        (
            "unset",
            unset::changes(&[name], &scopes, survey.stored(), &survey)?,
        )
    };

    let command = run.command(&format!("env {verb} {rest}"));
    let confirm = |mut lines: Vec<String>| {
        lines.push("update no service now".to_owned());
        run.confirm_lines(lines, command.clone())
    };
    match Box::pin(ops::variables::plan(
        cx,
        survey,
        VariableUpdate { changes },
        form.is_set("stage"),
        Options::default(),
        &confirm,
    ))
    .await?
    {
        Some(proposal) => run.confirm_and_apply(cx, &proposal, command.clone()).await,
        None => {
            cx.line("To apply stored values to a project that follows Git, select Deploy commit.")
        }
    }
}

pub(super) async fn adjust(cx: &Context, run: &Run) -> Result {
    let mut survey = Box::pin(Survey::read(cx, run.target(), false)).await?;
    survey
        .existing
        .services
        .sort_by(|a, b| a.spec.name.cmp(&b.spec.name));

    let (adjustment, command, remark) = match run.job {
        Job::Stop => (
            Adjustment::Stop,
            "stop".to_owned(),
            "The project's URLs stop working. Its data and history are kept.",
        ),
        Job::Start => (
            Adjustment::Start,
            "start".to_owned(),
            "The services return with the settings that they had.",
        ),
        _ => {
            let service = run.form.get("item");
            let count = run
                .form
                .get("replicas")
                .trim()
                .parse()
                .map_err(|_| Error::message(InvalidAction::Replicas.to_string()))?;
            if survey
                .existing
                .services
                .iter()
                .all(|own| own.spec.name != service)
            {
                return Err(Error::message("The project has no such service."));
            }
            let command = format!("scale --yes {}={count}", survey.stack().short_name(service));
            (
                Adjustment::Scale([(service.to_owned(), count)].into()),
                command,
                "The next deployment returns to the Compose file's number of replicas.",
            )
        }
    };

    let mut proposal = Box::pin(ops::adjust::plan(
        cx,
        survey,
        &adjustment,
        Options::default(),
    ))
    .await?;
    proposal.remarks.push(remark.to_owned());
    run.confirm_and_apply(cx, &proposal, run.command(&command))
        .await
}

pub(super) async fn remove(cx: &Context, run: &Run) -> Result {
    let name = run.target();
    let ops::remove::Removal {
        lines,
        deletes_data,
        discarded,
        hazards,
        ..
    } = ops::remove::plan(cx, name, run.form.is_set("volumes")).await?;
    if lines.is_empty() && !deletes_data {
        return Err(Error::message(
            "The project has no services. To delete its data, select the checkbox.",
        ));
    }
    if deletes_data && require(cx, name).await?.backup_at.0.is_none() {
        cx.note("WARNING: the project has no backup");
    }
    if run.viewer.role < AccessRole::Admin {
        cx.note("Only an administrator can create it again from Git. To pause the project, stop it instead.");
    }
    run.confirm(Review {
        lines,
        deletes_data,
        hazards: discarded
            .iter()
            .map(|own| (own.id.clone(), own.text.clone()))
            .chain(hazards.clone())
            .collect(),
        command: run.command("rm") + &run.switch("volumes"),
        ..Review::default()
    })?;

    if deletes_data {
        let accepted: Vec<_> = hazards.into_keys().collect();
        ops::remove::purge::run(cx, name, &accepted).await.map(drop)
    } else {
        ops::remove::give_up(cx, name, &discarded).await?;
        Box::pin(ops::remove::objects::run(
            cx,
            &[name.to_owned()],
            true,
            &mut Vec::new(),
        ))
        .await
    }
}

pub(super) async fn back_up(cx: &Context, run: &Run) -> Result {
    let (name, overview) = (run.target(), cx.backup_overview().await?);
    if !overview.enabled {
        return Err(Error::message(
            "Backups are off. Turn them on with: shoal backup init TARGET",
        ));
    }
    let lines = vec![
        format!(
            "save the volumes and settings of {name} as a restore point in {}",
            overview.target
        ),
        "pause the writers of each unprotected volume while it is copied".to_owned(),
    ];
    run.confirm_lines(lines, format!("shoal backup run {}", quote_if_needed(name)))?;

    let pending = cx
        .run_backups(&BackupRunRequest {
            names: vec![format!("{PROJECT_BACKUP}{name}")],
            accept_size: false,
            projects: true,
        })
        .await?;
    let (saved, errors) =
        ops::backup::wait(cx, cx, &mut *cx.board(Channel::Notes, false), pending).await?;
    cx.notes(saved.iter().map(|(_, line)| line));
    Error::all(errors)
}

pub(super) async fn maintenance(cx: &Context, run: &Run) -> Result {
    if run.job == Job::MaintenanceOff {
        run.confirm_lines(
            vec!["Visitors reach the services again.".to_owned()],
            run.command("maintenance off"),
        )?;
        return ops::maintenance::set(cx, run.target(), None).await;
    }

    let spec = MaintenanceSpec {
        message: run.form.get("message").to_owned(),
        allow: run.form.words("allow"),
    };
    if let Some(text) = spec.allow.iter().find(|text| text.parse::<Cidr>().is_err()) {
        return Err(Error::message(format!(
            "{text:.100} is not an IP address or a range such as 203.0.113.0/24"
        )));
    }
    let command = run.command("maintenance on")
        + &flags("message", &[&spec.message])
        + &flags("allow", &spec.allow);
    run.confirm_lines(
        vec![
            ops::maintenance::effect(&spec.allow),
            "The services keep running.".to_owned(),
        ],
        command,
    )?;
    ops::maintenance::set(cx, run.target(), Some(spec)).await
}
