//! Validates a request to follow a repository, and completes it from the stored settings.

use std::{collections::BTreeMap, time::Duration};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use shoal_manager::{
    Control, State,
    projects::{deployments::recipe, follow},
};
use shoal_types::{
    forge_url,
    git::{DeployKey, GitCredentials, GitLogin, GitSource, Transport},
    object::{AccessRole, FollowedGit, Grant, Pipeline, Sensitive},
    selection::{Attributes, Selection, SourceRecord, StoredFile},
    spec::check_stack_name,
};

use crate::{
    server::{
        error::{ApiResult, invalid},
        routes::deployments::check_text,
    },
    wire,
};

/// The most files, profiles or accepted hazards in a request.
const MAX_VALUES: usize = 64;
/// The most bytes of a key or password.
const MAX_SECRET: usize = 16 << 10;

pub(super) fn check_count(field: &str, values: &[String]) -> ApiResult<()> {
    if values.len() > MAX_VALUES {
        return Err(invalid(field, format!("pass at most {MAX_VALUES} values")));
    }
    Ok(())
}

/// Validates the request, and adds the stored credentials. Also returns a new host key's fingerprint.
pub(super) async fn settings(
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
        pipeline: pipeline(&state, stack, body.pipeline)?,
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

    let fingerprint = Box::pin(control.complete_credentials(stack, &mut git)).await?;
    Ok((git, fingerprint))
}

/// A client that knows nothing of these settings must not remove a gate.
fn pipeline(state: &State, stack: &str, given: Option<wire::Pipeline>) -> ApiResult<Pipeline> {
    let Some(given) = given else {
        let git = follow::of(state, stack).and_then(|own| own.git.as_ref());
        return Ok(git.map(|git| git.pipeline.clone()).unwrap_or_default());
    };

    check_count("Pipeline.WaitFor", &given.wait_for)?;
    for name in &given.wait_for {
        check_text("Pipeline.WaitFor", name)?;
        if given.ignore_checks
            || name.is_empty()
            || name.starts_with(shoal_types::forge::STATUS_PREFIX)
        {
            return Err(invalid(
                "Pipeline.WaitFor",
                "name a check of your CI, and do not also ignore the checks",
            ));
        }
    }
    for (field, name) in [
        ("Pipeline.From", &given.from),
        ("Pipeline.PreviewData", &given.preview_data),
    ] {
        if !name.is_empty() {
            check_stack_name(name).map_err(|error| invalid(field, error))?;
        }
    }
    if !given.previews && !given.preview_data.is_empty() {
        return Err(invalid("Pipeline.PreviewData", "turn previews on too"));
    }

    Ok(Pipeline {
        wait_for: given.wait_for,
        ignores_checks: given.ignore_checks,
        images_from: given.from,
        has_previews: given.previews,
        preview_data: given.preview_data,
    })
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
