//! Creates a project that follows a Git repository.

use shoal_api_types::wire::FollowRequest;
use shoal_project::{
    error::{Error, Result},
    model::stack::Stack,
    ops::follow::questions::Answers,
    plan::variables::set::entered,
    run::context::Context,
    text::shell::quote_if_needed,
};
use shoal_types::forge_url;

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
    let (source, _) = forge_url::parse(form.get("source").trim())
        .map_err(|error| Error::message(format!("The Git URL is not valid: {error}")))?;

    let admin = form.is_set("admin");
    let mut request = FollowRequest {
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
    let keys = cx.follow_keys(name, &request).await?;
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
        if form.is_set("password") {
            " --password-stdin".to_owned()
        } else {
            String::new()
        },
    ];
    let mut review = updates::review_of_plan(cx, name, &plan, command.concat()).await?;
    review.basis = review.basis.map(|commit| commit + &request.host_key);

    request.accept = run.confirm(review)?.accept;

    request.revision = plan.commit.map(|commit| commit.hash).unwrap_or_default();
    let status = updates::wait(cx, run, cx.follow(name, &request).await?).await?;
    updates::conclude(cx, run, &status, status.last_commit.as_ref()).await
}

/// The leader plans with the stored variables, so they are stored before the confirmation.
async fn store_answers(cx: &Context, run: &Run) -> Result {
    let mut answers = Answers::default();
    for (path, content) in run.form.with_prefix("file:") {
        answers.add_file(path, content)?;
    }
    for (prefix, is_plain) in [("hidden:", false), ("plain:", true)] {
        for (name, value) in run.form.with_prefix(prefix) {
            answers.add_variable(name, entered(value), is_plain)?;
        }
    }

    let kept = answers.store(cx, run.target()).await?;
    run.reply.borrow_mut().kept = kept;
    Ok(())
}
