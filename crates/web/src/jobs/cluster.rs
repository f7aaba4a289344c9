//! The jobs that concern no project: alerts, colleagues, and the login of the command line.

use shoal_api_types::wire::{AlertSpec, MemberChange, MemberSpec};
use shoal_project::{
    error::{Error, Result},
    run::context::Context,
    text::shell::quote_if_needed,
};
use shoal_types::{Allow, object::Sensitive};

use super::{
    project,
    run::{Run, flags},
};
use crate::job::{Job, Step};

pub(super) async fn add_alert(cx: &Context, run: &Run) -> Result {
    let [name, url, format, stack] =
        ["target", "url", "format", "project"].map(|key| run.form.get(key).trim().to_owned());
    if !stack.is_empty() {
        project::require(cx, &stack).await?;
    }

    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || !name.chars().all(is_plain) {
        return Err(Error::message(
            "The name can have only letters, digits and hyphens.",
        ));
    }
    if (cx.alerts().await?.iter()).any(|own| own.name.eq_ignore_ascii_case(&name)) {
        return Err(Error::message(format!(
            "The alert {name} exists. Choose another name."
        )));
    }

    // The rest of the URL is a credential.
    let host = url
        .parse::<http::Uri>()
        .ok()
        .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
        .and_then(|uri| uri.host().map(str::to_owned));
    let host = host
        .ok_or_else(|| Error::message("The webhook's URL must start with https:// or http://."))?;
    let source = if stack.is_empty() {
        "the cluster"
    } else {
        &stack
    };
    let command = format!(
        "shoal alert add{}{}{} {} -",
        run.switch("deployments"),
        flags("format", &[&format]),
        flags("stack", &[&stack]),
        quote_if_needed(&name)
    );
    run.confirm_lines(
        vec![
            format!("send the problems of {source} to {host}"),
            "send a test message now".to_owned(),
        ],
        command,
    )?;

    cx.create_alert(&AlertSpec {
        name,
        url: Sensitive(url),
        format,
        stack,
        deployments: run.form.is_set("deployments"),
        ..AlertSpec::default()
    })
    .await?;
    test_alert(cx, run.target())
        .await
        .map_err(|error| error.wrap("The alert is added, but its test has failed. ", ""))
}

pub(super) async fn use_alert(cx: &Context, run: &Run) -> Result {
    let (name, alerts) = (run.target(), cx.alerts().await?);
    let alert = alerts
        .iter()
        .find(|alert| alert.name == name)
        .ok_or_else(|| Error::message("This alert does not exist."))?;
    let confirm = |effect: &str, verb: &str| {
        run.confirm_lines(
            vec![format!("{effect} to {}", alert.receiver)],
            format!("shoal alert {verb} {}", quote_if_needed(name)),
        )
    };

    if run.job == Job::TestAlert {
        confirm("send a test message", "test")?;
        return test_alert(cx, &alert.id).await;
    }
    confirm("send no more messages", "rm")?;
    cx.remove_alert(&alert.id).await?;
    cx.line(format!("Removed {name}"))
}

async fn test_alert(cx: &Context, alert: &str) -> Result {
    cx.test_alert(alert).await?;
    cx.line("The receiver accepted the test message.")
}

pub(super) async fn add_member(cx: &Context, run: &Run) -> Result {
    let projects = run.form.words("projects");
    let spec = MemberSpec {
        name: run.target().to_owned(),
        role: run.form.get("role").to_owned(),
        stack: projects.join(","),
        allow: run.form.words("allow"),
    };
    let command = format!(
        "shoal team add {} --replace{}{}{}",
        quote_if_needed(&spec.name),
        flags("role", &[&spec.role]),
        flags("project", &projects),
        flags("allow", &spec.allow)
    );
    if spec.name.eq_ignore_ascii_case(&run.viewer.name) {
        cx.note("WARNING: this is your own access");
    }
    let is_root = |allow: &&String| {
        allow
            .parse::<Allow>()
            .is_ok_and(|own| own.amounts_to_root())
    };
    for allow in spec.allow.iter().filter(is_root) {
        cx.note(format!("WARNING: {allow} gives root access to the nodes"));
    }
    run.confirm_lines(cx.check_member(&spec).await?.changes, command)?;

    cx.notes(
        cx.add_member(&spec)
            .flag("replace", true)
            .query("user", cx.caller.user())
            .await?
            .changes,
    );
    Ok(())
}

pub(super) async fn remove_member(cx: &Context, run: &Run) -> Result {
    let lines = |MemberChange {
                     mut changes,
                     leftovers,
                 }| {
        changes.extend((!leftovers.is_empty()).then(|| "They may still hold:".to_owned()));
        changes.extend(leftovers.iter().map(|line| format!("  - {line}")));
        changes
    };
    let name = run.target();
    if name.eq_ignore_ascii_case(&run.viewer.name) {
        cx.note("WARNING: this is your own access");
    }
    run.confirm_lines(
        lines(cx.member_removal(name).await?),
        format!("shoal team rm {}", quote_if_needed(name)),
    )?;

    cx.notes(lines(cx.remove_member(name).await?));
    Ok(())
}

pub(super) async fn login(cx: &Context, run: &Run) -> Result {
    let login = cx.create_login().await?;
    if login.addresses.is_empty() {
        return Err(Error::message(
            "The managers accept no tokens from the command line yet. An administrator must run: shoal ci enable --no-token",
        ));
    }
    run.answer(Step::Code(format!(
        "{}@{}",
        login.token.0,
        login.addresses.join(",")
    )));
    Ok(())
}
