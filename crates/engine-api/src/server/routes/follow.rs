//! Projects that follow Git or images. See [`shoal_manager::projects::follow`].

use std::{collections::BTreeMap, time::Duration};

use axum::extract::Path;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::{
    Confinement, Control, ControlError, State,
    projects::{
        deployments::recipe,
        follow::{self, Consent, short_id},
    },
};
use shoal_types::{
    forge_url,
    format::FeatureLevel,
    git::{DeployKey, GitCredentials, GitLogin, GitSource, Transport},
    object::{AccessRole, Attempt, FollowedGit, Following, Grant, Revision, Sensitive, Tried},
    selection::{Attributes, Selection, SourceRecord, StoredFile},
    spec::check_stack_name,
    unattended::{Outcome, Report},
};
use tokio::sync::Semaphore;

use super::{
    deployment_history::show_commit,
    deployments::{check_stack, check_text},
    volume_snapshots::storage,
};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire::{self, FollowPhase, UpdateOutcome},
};

/// The most files, profiles or accepted hazards in a request.
const MAX_VALUES: usize = 64;
/// The most bytes of a key or password.
const MAX_SECRET: usize = 16 << 10;

pub(crate) async fn status(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::FollowStatus>> {
    check_stack(&caller, "name", &stack)?;
    if !caller.sees_stack(Some(&stack)) {
        return Err(ApiError::not_found("stack", &stack));
    }
    let mut status = show(&storage(&backend)?, &stack).await?;

    let state = storage(&backend)?.local_state();
    status.logins = follow::of(&state, &stack)
        .iter()
        .flat_map(|own| own.logins.keys())
        .cloned()
        .collect();
    if query.flag("access") && caller.is_admin() && state.supports(FeatureLevel::LIFECYCLE) {
        let missing = Confinement {
            stack: &stack,
            allow: &[],
        }
        .missing_for_stack(&state);
        status.access = Some(wire::ProjectAccess {
            admin: missing.is_none(),
            allow: missing.iter().flatten().map(ToString::to_string).collect(),
        });
    }

    // A plan shows the values of variables and options.
    if !caller.sees_secrets() {
        status.output.clear();
        let last = status.last_commit.iter_mut().chain(&mut status.last_images);
        last.chain(&mut status.open_images)
            .for_each(|result| result.output.clear());
    }
    Ok(Json(status))
}

pub(crate) async fn keys(
    backend: Backend,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::FollowKeys>> {
    let (git, fingerprint) = settings(&storage(&backend)?, &stack, body).await?;
    Ok(Json(wire::FollowKeys {
        deploy_key: git
            .credentials
            .key
            .map(|key| key.public)
            .unwrap_or_default(),
        host_key: git.credentials.host_key.unwrap_or_default(),
        fingerprint,
    }))
}

pub(crate) async fn plan(
    backend: Backend,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::UpdateResult>> {
    let control = storage(&backend)?;
    let commit = body.revision.clone();
    let (git, _) = settings(&control, &stack, body).await?;
    let report = Box::pin(control.plan_follow(&stack, &git, commit)).await?;
    Ok(Json(show_report(report)))
}

pub(crate) async fn start(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::FollowStatus>> {
    let control = storage(&backend)?;
    check_count("Accept", &body.accept)?;
    body.accept
        .iter()
        .try_for_each(|id| check_text("Accept", id))?;
    let consent = Consent {
        revision: body.revision.clone(),
        accept: body.accept.clone(),
        ..Consent::default()
    };
    let (git, _) = settings(&control, &stack, body).await?;
    Box::pin(control.follow(&stack, &git, &consent)).await?;
    requested(&control, &caller, &stack, true).await
}

pub(crate) async fn sync(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::SyncRequest>,
) -> ApiResult<Json<wire::FollowStatus>> {
    check_stack(&caller, "name", &stack)?;
    check_text("Revision", &body.revision)?;
    check_count("Accept", &body.accept)?;
    if body.revision.is_empty() && (body.carry_data || body.no_rehearse || !body.accept.is_empty())
    {
        return Err(invalid(
            "Revision",
            "name the revision that your decision is about",
        ));
    }

    let control = storage(&backend)?;
    let has_decided = body.resume || !body.revision.is_empty();
    if has_decided {
        check_may_decide(&*control.state().await?, &caller, &stack)?;
    }
    let consent = Consent {
        resume: body.resume,
        revision: body.revision,
        accept: body.accept,
        carry_data: body.carry_data,
        skips_rehearsal: body.no_rehearse,
    };
    Box::pin(control.sync(&stack, &consent)).await?;
    requested(&control, &caller, &stack, has_decided).await
}

pub(crate) async fn plan_sync(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<wire::UpdateResult>> {
    /// Each plan is a process on the leader.
    static PLANS: Semaphore = Semaphore::const_new(4);
    check_stack(&caller, "name", &stack)?;
    let control = storage(&backend)?;

    // A plan builds the commit, which a pause may be meant to prevent.
    let state = control.state().await?;
    if follow::of(&state, &stack).is_some_and(|own| follow::pause_of(&state, own).is_some()) {
        check_may_decide(&state, &caller, &stack)?;
    }

    let _turn = PLANS.acquire().await;
    Ok(Json(show_report(
        Box::pin(control.plan_sync(&stack)).await?,
    )))
}

fn check_may_decide(state: &State, caller: &Caller, stack: &str) -> ApiResult<()> {
    // A deployment must not approve itself.
    if caller.followed().is_none() && follow::may_decide(state, stack, caller.grant()) {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::FORBIDDEN,
        format!(
            "access denied: the automatic updates of {stack} have more access than you, so this decision requires the admin role"
        ),
    ))
}

/// Returns the status after a request, whose deployment the history attributes to the caller.
async fn requested(
    control: &Control,
    caller: &Caller,
    stack: &str,
    has_decided: bool,
) -> ApiResult<Json<wire::FollowStatus>> {
    let status = show(control, stack).await?;
    control.note_follow_request(
        stack,
        &status.pending,
        caller.token_name().unwrap_or_default(),
        has_decided,
    );
    Ok(Json(status))
}

pub(crate) async fn end(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<()> {
    check_stack(&caller, "name", &stack)?;
    Ok(Box::pin(storage(&backend)?.unfollow(&stack)).await?)
}

fn invalid(field: &str, problem: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("invalid {field}: {problem}")).with_field(field)
}

fn check_count(field: &str, values: &[String]) -> ApiResult<()> {
    if values.len() > MAX_VALUES {
        return Err(invalid(field, format!("pass at most {MAX_VALUES} values")));
    }
    Ok(())
}

/// Validates the request, and adds the stored credentials. Also returns a new host key's fingerprint.
async fn settings(
    control: &Control,
    stack: &str,
    mut body: wire::FollowRequest,
) -> ApiResult<(FollowedGit, String)> {
    check_stack_name(stack).map_err(|error| invalid("name", error))?;
    let (source, user) =
        forge_url::parse(&body.source).map_err(|error| invalid("Source", error))?;
    if body.username.is_empty() && !body.password.is_empty() {
        body.username = user;
    }
    if !matches!(body.revision.len(), 0 | 40 | 64)
        || !body.revision.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Err(invalid("Revision", "pass the full hash of a commit"));
    }
    check_text("Environment", &body.environment)?;
    for (field, values) in [("Files", &body.files), ("Profiles", &body.profiles)] {
        check_count(field, values)?;
        values
            .iter()
            .try_for_each(|value| check_text(field, value))?;
    }
    if body
        .files
        .iter()
        .any(|file| file.starts_with('/') || file == "-")
    {
        return Err(invalid(
            "Files",
            "write paths relative to the project's directory in the repository",
        ));
    }

    let interval = match u64::try_from(body.interval) {
        Ok(0) => FollowedGit::DEFAULT_INTERVAL,
        nanos => Duration::from_nanos(nanos.unwrap_or(0)),
    };
    if !(FollowedGit::MIN_INTERVAL..=FollowedGit::MAX_INTERVAL).contains(&interval) {
        return Err(invalid("Interval", "choose a time from 1s to 24h"));
    }

    let allow: Result<_, _> = body.allow.iter().map(|text| text.parse()).collect();
    let grant = Grant {
        role: if body.admin {
            AccessRole::Admin
        } else {
            AccessRole::Deploy
        },
        stack: (!body.admin).then(|| stack.to_owned()),
        allow: allow.map_err(|error| invalid("Allow", error))?,
    };
    grant
        .validate()
        .map_err(|error| invalid(error.field(), error))?;

    let state = control.state().await?;
    let mut git = FollowedGit {
        credentials: credentials(&source, &body)?,
        source,
        grant,
        interval,
        stored: stored_files(&state, stack, body.stored)?,
        selection: Selection {
            files: body.files,
            profiles: body.profiles,
            environment: Some(body.environment).filter(|name| !name.is_empty()),
            ..Selection::default()
        },
    };
    let recipe = recipe::of(&state, stack);
    let live = match follow::of(&state, stack).and_then(|own| own.git.as_ref()) {
        // A token must not choose the files that run with the repository's grant.
        Some(old) if recipe.is_none_or(|own| own.token.is_some() || own.sources.is_empty()) => {
            Some(SourceRecord {
                selection: old.selection.clone(),
                ..SourceRecord::default()
            })
        }
        _ => recipe.and_then(|own| SourceRecord::parse(&own.sources)),
    };
    git.selection
        .inherit(&live.unwrap_or_default(), &git.source.directory);

    // An older leader would deploy without these.
    let Selection {
        env_files,
        default_profiles,
        project_directory,
        ..
    } = &git.selection;
    if !(git.stored.is_empty()
        && env_files.is_empty()
        && default_profiles.is_empty()
        && project_directory.is_none())
    {
        state
            .admit(FeatureLevel::LIFECYCLE)
            .map_err(ControlError::from)?;
    }

    let fingerprint = Box::pin(control.complete_credentials(stack, &mut git)).await?;
    Ok((git, fingerprint))
}

/// Returns the project's stored files after the `changes`.
fn stored_files(
    state: &State,
    stack: &str,
    changes: Vec<wire::StoredFile>,
) -> ApiResult<BTreeMap<String, StoredFile>> {
    let git = follow::of(state, stack).and_then(|own| own.git.as_ref());
    let mut all = git.map(|git| git.stored.clone()).unwrap_or_default();
    for file in changes {
        check_text("Stored.Path", &file.path)?;
        check_text("Stored.Replaces", &file.replaces)?;
        if file
            .path
            .split('/')
            .any(|name| matches!(name, "" | "." | ".." | ".git"))
        {
            return Err(invalid(
                "Stored.Path",
                "write a path relative to the root of the repository, without . or ..",
            ));
        }
        if file
            .content
            .iter()
            .any(|text| BASE64_STANDARD.decode(text).is_err())
        {
            return Err(invalid("Stored.Content", "encode it in base64"));
        }

        let attributes = Attributes {
            mode: file.mode & 0o7777,
            owner: (file.uid, file.gid),
        };
        // A client may send the settings that it has read, which lack the content.
        let old = all
            .remove(&file.path)
            .filter(|old| old.replaces == file.replaces);
        let content = file.content.map(Sensitive).or_else(|| old?.content);
        if !file.remove {
            all.insert(
                file.path,
                StoredFile {
                    content,
                    is_directory: file.is_directory,
                    replaces: file.replaces,
                    attributes,
                },
            );
        }
    }

    let sizes = all.iter().map(|(path, file)| {
        path.len() + file.content.as_ref().map_or(0, |text| text.0.len() / 4 * 3)
    });
    if all.len() > StoredFile::MAX_COUNT || sizes.sum::<usize>() > StoredFile::MAX_BYTES {
        return Err(invalid(
            "Stored",
            format!(
                "a project can store {} files with {} KiB in total: commit some, or put them in a volume",
                StoredFile::MAX_COUNT,
                StoredFile::MAX_BYTES >> 10
            ),
        ));
    }
    Ok(all)
}

fn credentials(source: &GitSource, body: &wire::FollowRequest) -> ApiResult<GitCredentials> {
    let transport = source.transport();
    let is_local = matches!(
        source.server().split(':').next(),
        Some("127.0.0.1" | "localhost")
    );
    let ssh = (
        transport == Transport::Ssh,
        "it needs a repository that is read over SSH",
    );
    let https = (
        transport == Transport::Https || (transport == Transport::Http && is_local),
        "a login needs a URL that starts with https://",
    );
    let given = |field: &str, text: &str, (applies, problem): (bool, &str)| match text.len() {
        0 => Ok(None),
        _ if !applies => Err(invalid(field, problem)),
        1..=MAX_SECRET => Ok(Some(text.to_owned())),
        _ => Err(invalid(field, format!("use at most {MAX_SECRET} bytes"))),
    };

    let key = given("PrivateKey", &body.private_key, ssh)?;
    if key
        .as_ref()
        .is_some_and(|key| !key.contains("PRIVATE KEY-----"))
    {
        return Err(invalid(
            "PrivateKey",
            "pass a private SSH key, not its .pub file",
        ));
    }
    let host_key = given("HostKey", &body.host_key, ssh)?;
    let is_key = |text: &String| {
        text.contains(" AAAA") && text.split(|c: char| !c.is_ascii_graphic()).count() == 2
    };
    if !host_key.as_ref().is_none_or(is_key) {
        return Err(invalid(
            "HostKey",
            "pass one line of ssh-keyscan, such as \"ssh-ed25519 AAAA...\"",
        ));
    }

    check_text("Username", &body.username)?;
    let user = given("Username", &body.username, https)?;
    let password = given("Password", &body.password, https)?;
    if body.password.contains(char::is_control) || (user.is_some() && password.is_none()) {
        return Err(invalid(
            "Password",
            "pass the password or token as one line",
        ));
    }

    Ok(GitCredentials {
        key: key.map(|key| DeployKey {
            private: Sensitive(key),
            public: String::new(),
        }),
        host_key,
        login: password.map(|password| GitLogin {
            // GitHub, GitLab and Gitea accept a token with this name.
            user: user.unwrap_or_else(|| "x-access-token".to_owned()),
            password: Sensitive(password),
        }),
    })
}

async fn show(control: &Control, stack: &str) -> ApiResult<wire::FollowStatus> {
    let state = control.state().await?;
    let is_followed = follow::is_followed(&state, stack);
    let Some(following) = follow::of(&state, stack).filter(|_| is_followed) else {
        let phase = if is_followed {
            FollowPhase::Current
        } else {
            FollowPhase::Off
        };
        return Ok(wire::FollowStatus {
            phase,
            ..wire::FollowStatus::default()
        });
    };

    let running = following.attempt.clone().filter(|own| own.runs > 0);
    let pending = running.or_else(|| follow::next(&state, stack, following, now()));
    let (phase, reason) = phase(&state, following, pending.as_ref());
    let git = following.git.as_ref();
    let key = git.and_then(|git| git.credentials.key.as_ref());
    let waiting = following
        .images
        .candidates
        .iter()
        .filter_map(|(service, new)| {
            let text = shoal_manager::projects::updates::describe(&following.images, new)?;
            Some((service.clone(), format!("{} {text}", new.image)))
        });

    Ok(wire::FollowStatus {
        phase,
        reason: reason.to_owned(),
        git: git.map(show_settings),
        deploy_key: key.map(|key| key.public.clone()).unwrap_or_default(),
        head: following.head.clone(),
        output: control.follow_output(stack),
        checked_at: wire::Time(git.and_then(|_| control.follow_checked_at(stack))),
        pending: pending
            .as_ref()
            .map(|own| short_id(&own.revision))
            .unwrap_or_default(),
        last_commit: following.last_commit.as_ref().map(show_result),
        last_images: following.last_images.as_ref().map(show_result),
        waiting_images: waiting.collect(),
        open_images: following.images.failures.iter().map(show_result).collect(),
        ..wire::FollowStatus::default()
    })
}

fn phase<'a>(
    state: &State,
    following: &'a Following,
    pending: Option<&'a Attempt>,
) -> (FollowPhase, &'a str) {
    if let Some(pause) = follow::pause_of(state, following) {
        return (FollowPhase::Paused, pause.reason());
    }

    let error = following
        .poll_error
        .as_ref()
        .or(following.images.error.as_ref());
    let failure = follow::results(following).find(|tried| !follow::is_success(tried));
    match (pending, error, failure.map(|tried| tried.report.outcome)) {
        (Some(attempt), ..) if attempt.errors > 0 => (FollowPhase::Retrying, &attempt.error),
        (Some(_), ..) => (FollowPhase::Deploying, ""),
        (None, Some(error), _) => (FollowPhase::Unreachable, error),
        (None, None, Some(Outcome::Hazard)) => (FollowPhase::Waiting, ""),
        (None, None, Some(_)) => (FollowPhase::Failed, ""),
        (None, None, None) => (FollowPhase::Current, ""),
    }
}

fn show_settings(git: &FollowedGit) -> wire::FollowRequest {
    wire::FollowRequest {
        source: git.source.familiar().to_string(),
        interval: i64::try_from(git.interval.as_nanos()).unwrap_or(i64::MAX),
        allow: git.grant.allow.iter().map(ToString::to_string).collect(),
        admin: git.grant.role == AccessRole::Admin,
        stored: git
            .stored
            .iter()
            .map(|(path, file)| wire::StoredFile {
                path: path.clone(),
                has_content: file.content.is_some(),
                is_directory: file.is_directory,
                replaces: file.replaces.clone(),
                mode: file.attributes.mode,
                uid: file.attributes.owner.0,
                gid: file.attributes.owner.1,
                ..wire::StoredFile::default()
            })
            .collect(),
        files: git.selection.files.clone(),
        profiles: git.selection.profiles.clone(),
        environment: git.selection.environment.clone().unwrap_or_default(),
        host_key: git.credentials.host_key.clone().unwrap_or_default(),
        ..wire::FollowRequest::default()
    }
}

fn show_result(tried: &Tried) -> wire::UpdateResult {
    wire::UpdateResult {
        revision: short_id(&tried.revision),
        images: match &tried.revision {
            Revision::Commit(_) => wire::Map::new(),
            Revision::Images(images) => images.clone(),
        },
        ended_at: tried.ended_at.into(),
        ..show_report(tried.report.clone())
    }
}

fn show_report(report: Report) -> wire::UpdateResult {
    let commit = report.commit.map(show_commit);
    wire::UpdateResult {
        revision: commit
            .as_ref()
            .map(wire::DeploymentCommit::short)
            .unwrap_or_default(),
        commit,
        outcome: match report.outcome {
            Outcome::Deployed => UpdateOutcome::Deployed,
            Outcome::Unchanged => UpdateOutcome::Unchanged,
            Outcome::Planned => UpdateOutcome::Planned,
            Outcome::Hazard => UpdateOutcome::Hazard,
            Outcome::RehearsalFailed => UpdateOutcome::RehearsalFailed,
            Outcome::Inconclusive => UpdateOutcome::Inconclusive,
            _ => UpdateOutcome::Failed,
        },
        error: report.error,
        output: report.output,
        hazards: report
            .hazards
            .into_iter()
            .map(|hazard| (hazard.id, hazard.text))
            .collect(),
        missing: report.missing.iter().map(ToString::to_string).collect(),
        needs_admin: report.needs_admin,
        missing_variables: report.missing_variables,
        missing_env_files: report.missing_env_files,
        ..wire::UpdateResult::default()
    }
}
