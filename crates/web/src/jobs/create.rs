//! Creates a project that follows a Git repository.

use shoal_api_types::wire::{FollowRequest, ForgeSpec, Pipeline};
use shoal_project::{
    error::{Error, Result},
    model::stack::Stack,
    ops::follow::{questions::Answers, sync::check_pipeline},
    plan::variables::set::entered,
    run::context::Context,
    text::shell::quote_if_needed,
};
use shoal_types::{forge_url, git::GitSource, object::Sensitive};

use super::{
    run::{Run, flags},
    updates,
};

pub(super) async fn run(cx: &Context, run: &Run) -> Result {
    let (name, form) = (run.target(), &run.form);
    if !cx
        .services(&Stack::checked(name)?.filters(), false)
        .await?
        .is_empty()
    {
        return Err(Error::message(format!(
            "The project {name} exists. Choose another name, or run shoal project follow in its checkout."
        )));
    }
    // The names of a project's objects ignore case, so `Shop` would block `shop`.
    if name.contains(char::is_uppercase) {
        return Err(Error::message("The project name must be in lowercase."));
    }
    let (source, _) = forge_url::parse(form.get("source").trim())
        .map_err(|error| Error::message(format!("The Git URL is not valid: {error}")))?;

    let admin = form.is_set("admin");
    let (pipeline, forge) = (pipeline(run), forge(run, &source));
    let mut request = FollowRequest {
        pipeline: Some(pipeline.clone()),
        source: form.get("source").trim().to_owned(),
        files: form.words("files"),
        environment: form.get("environment").trim().to_owned(),
        password: form.get("password").trim().to_owned(),
        allow: form
            .with_prefix("allow:")
            .filter(|_| !admin)
            .map(|(allow, _)| allow.to_owned())
            .collect(),
        admin,
        ..FollowRequest::default()
    };
    let mut keys = cx.follow_keys(name, &request).await?;
    if let Some(forge) = &forge {
        keys.forge.clone_from(&forge.url);
    }
    check_pipeline(cx, &pipeline, &keys).await?;
    let gate = format!("The cluster deploys {}.", pipeline.describe(&keys.forge));
    request.host_key.clone_from(&keys.host_key);

    store_answers(cx, run).await?;
    let plan = cx.plan_follow(name, &request).await?;
    run.reply.borrow_mut().keys = keys;
    run.reply.borrow_mut().lacks = plan.clone();

    // The typed URL may have a token in place of a user name.
    let command = [
        run.command(&format!("follow {}", quote_if_needed(&source.to_string()))),
        flags("file", &request.files),
        flags("env", &[&request.environment]),
        flags("allow", &request.allow),
        run.switch("admin"),
        flags("wait-for", &pipeline.wait_for),
        flags("from", &[&pipeline.from]),
        run.switch("previews"),
        flags("preview-data", &[&pipeline.preview_data]),
        if form.is_set("password") {
            " --password-stdin".to_owned()
        } else {
            String::new()
        },
    ];
    let mut review = updates::review_of_plan(cx, name, &plan, command.concat()).await?;
    review.basis = review
        .basis
        .map(|commit| commit + &request.host_key + &gate);
    review.notes.push(gate);
    if let Some(ForgeSpec { url, .. }) = &forge {
        review.notes.push(format!("This stores the token for {url}. Other projects that follow a repository there then wait for their checks too."));
        review.command = format!(
            "shoal forge add {} --token-stdin && {}",
            quote_if_needed(url),
            review.command
        );
    }

    request.accept = run.confirm(review)?.accept;
    if let Some(forge) = &forge {
        cx.add_forge(forge).await?;
    }

    request.revision = plan.commit.map(|commit| commit.hash).unwrap_or_default();
    let status = updates::wait(cx, run, cx.follow(name, &request).await?).await?;
    updates::conclude(cx, run, &status, status.last_commit.as_ref()).await
}

fn pipeline(run: &Run) -> Pipeline {
    let names = run.form.get("wait-for").split(',').map(str::trim);
    Pipeline {
        wait_for: names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
        ignore_checks: false,
        from: run.form.get("from").trim().to_owned(),
        previews: run.form.is_set("previews"),
        preview_data: run.form.get("preview-data").trim().to_owned(),
    }
}

/// Returns the forge to connect, if the form has a token for one.
fn forge(run: &Run, source: &GitSource) -> Option<ForgeSpec> {
    let token = Some(run.form.get("forge-token").trim()).filter(|token| !token.is_empty())?;
    let url = match (
        run.form.get("forge").trim(),
        source.url.starts_with("https://"),
    ) {
        ("", true) => format!("https://{}", source.server()),
        // The port of SSH says nothing about that of the API.
        ("", false) => format!("https://{}", source.server().split(':').next()?),
        (given, _) => given.to_owned(),
    };
    Some(ForgeSpec {
        url,
        token: Sensitive(token.to_owned()),
        ..ForgeSpec::default()
    })
}

/// The leader plans with the stored variables, so they are stored before the confirmation.
async fn store_answers(cx: &Context, run: &Run) -> Result {
    let mut answers = Answers::default();
    for (path, content) in run.form.with_prefix("file:") {
        answers.add_file(path, content)?;
    }
    for (prefix, is_plain) in [("hidden:", false), ("plain:", true)] {
        for (name, value) in run.form.with_prefix(prefix) {
            let is_empty = run.form.is_set(&format!("empty:{name}"));
            let value = Some(entered(value)).filter(|value| is_empty || !value.is_empty());
            answers.add_variable(name, value, is_plain)?;
        }
    }

    // Another repository must not get a removed project's secrets just because it has its name.
    let leftovers = answers.leftovers(cx, run.target()).await?.join(", and ");
    if !leftovers.is_empty() && !run.form.is_set("reuse") {
        let message = format!(
            "{} has {leftovers}. Choose another name, or reuse them.",
            run.target()
        );
        run.reply.borrow_mut().leftovers = leftovers;
        return Err(Error::message(message));
    }

    let kept = answers.store(cx, run.target()).await?;
    run.reply.borrow_mut().kept = kept;
    Ok(())
}
