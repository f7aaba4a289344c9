//! The everyday changes to one project.

use std::collections::BTreeMap;

use shoal_api_types::wire::{
    BackupRunRequest, MaintenanceSpec, OverviewQuery, OverviewTable, VariableChange, VariableSpec,
    VariableUpdate,
};
use shoal_project::{
    error::{CliError, Result},
    model::{event::Channel, options::Options, stack::Stack, survey::Survey},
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
use crate::job::{Job, Review};

/// Fails unless the project exists, and the viewer may see it.
pub(super) async fn require(cx: &Context, name: &str) -> Result {
    Stack::checked(name)?;
    let query = OverviewQuery {
        tables: vec![OverviewTable::Stacks],
        stack: name.to_owned(),
        details: true,
        ..OverviewQuery::default()
    };
    if cx.overview(&query).await?.stacks.is_empty() {
        return Err(CliError::message(format!(
            "The project {name} does not exist."
        )));
    }
    Ok(())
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
        let value = form
            .get("value")
            .strip_suffix('\n')
            .unwrap_or_else(|| form.get("value"));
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
        None => Ok(()),
    }
}

pub(super) async fn adjust(cx: &Context, run: &Run, adjustment: Adjustment) -> Result {
    let mut survey = Box::pin(Survey::read(cx, run.target(), false)).await?;
    survey
        .existing
        .services
        .sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let mut proposal = Box::pin(ops::adjust::plan(
        cx,
        survey,
        &adjustment,
        Options::default(),
    ))
    .await?;
    if run.job == Job::Stop {
        proposal
            .remarks
            .push("The project's URLs stop working. Its data and history are kept.".to_owned());
    }
    run.confirm_and_apply(cx, &proposal, run.command(run.job.about().name))
        .await
}

pub(super) async fn remove(cx: &Context, run: &Run) -> Result {
    let name = run.target();
    let ops::remove::Removal {
        lines,
        deletes_data,
    } = ops::remove::plan(cx, name, run.form.is_set("volumes")).await?;
    run.confirm(Review {
        lines,
        deletes_data,
        command: run.command("rm") + &run.switch("volumes"),
        ..Review::default()
    })?;

    if deletes_data {
        ops::remove::purge::run(cx, name).await.map(drop)
    } else {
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
        return Err(CliError::message(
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
    CliError::all(errors)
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
        return Err(CliError::message(format!(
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
