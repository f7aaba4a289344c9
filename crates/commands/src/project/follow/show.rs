//! Prints the state of a project's automatic updates.

use shoal_api_types::wire::{
    FollowKeys, FollowPhase, FollowRequest, FollowStatus, Pipeline, Time, UpdateResult, json,
};
use shoal_project::text::{human, printable};

use super::{flags, sync};
use crate::{error::Result, inspect, opts::GoDuration, output};

pub(super) fn keys(keys: &FollowKeys) -> Result {
    if !keys.deploy_key.is_empty() {
        output::line(format!(
            "Deploy key: {}\n  Give this key read-only access to the repository. It stays the same if you try again.",
            keys.deploy_key
        ))?;
    }
    if !keys.host_key.is_empty() {
        output::line(format!("Host key:   {}", keys.host_key))?;
    }
    if !keys.fingerprint.is_empty() {
        output::line(format!(
            "  The cluster will accept only this key, whose fingerprint is {}",
            keys.fingerprint
        ))?;
    }
    Ok(())
}

pub(super) fn access(git: &FollowRequest) -> String {
    match flags("--allow", &git.allow).as_str() {
        _ if git.admin => "the access of an administrator".to_owned(),
        "" => "the access of a deploy token".to_owned(),
        allow => format!("the access of a deploy token with{allow}"),
    }
}

/// Returns the quoted output of a deployment, and its error if the output lacks that.
pub(super) fn text(result: &UpdateResult) -> String {
    let quoted = result
        .output
        .trim_matches('\n')
        .lines()
        .map(|line| format!("  | {line}"));
    let error = Some(result.error.clone()).filter(|error| !result.output.contains(error.trim()));
    quoted.chain(error).collect::<Vec<_>>().join("\n")
}

pub(super) fn output(result: &UpdateResult) -> Result {
    match text(result).as_str() {
        "" => Ok(()),
        text => output::line(printable::lines(text)),
    }
}

pub(super) fn status(name: &str, status: &FollowStatus, format: Option<&str>) -> Result {
    if let Some(format) = format {
        let optional =
            serde_json::json!({"Reason": "", "Head": "", "Pending": "", "DeployKey": ""});
        return inspect::print_formatted(&json::to_bytes(status), format, optional);
    }
    if status.phase == FollowPhase::Off {
        output::line(format!("{name} follows nothing"))?;
        return status
            .logins
            .iter()
            .try_for_each(|host| output::line(format!("It has a login for {host}")));
    }

    summary(name, status, true)?;
    if matches!(
        status.phase,
        FollowPhase::Failed | FollowPhase::Waiting | FollowPhase::Blocked
    ) {
        output::note(format!(
            "To see the output and decide, run: shoal project -p {name} sync"
        ));
    }
    Ok(())
}

/// Prints the state below a project's history, with each update that is not live.
pub(in crate::project) fn after_history(name: &str, status: &FollowStatus) -> Result {
    output::line("")?;
    summary(name, status, false)?;

    for result in sync::open(status) {
        output::line("")?;
        if result.hazards.is_empty() {
            output(result)?;
        }
        for hazard in result.hazards.values() {
            output::line(format!("Hazard: {}", printable::one_line(hazard)))?;
        }
        output::line(printable::lines(&sync::advice(name, status, result)))?;
    }
    Ok(())
}

fn previews(pipeline: &Pipeline, names: &[String]) -> String {
    let list = if names.is_empty() {
        "none now".to_owned()
    } else {
        names.join(", ")
    };
    match pipeline.preview_data.as_str() {
        _ if !pipeline.previews => String::new(),
        "" => list,
        source => format!("{list}; they may copy {source}"),
    }
}

fn summary(name: &str, status: &FollowStatus, with_settings: bool) -> Result {
    let ago = |time: Time| {
        let text = time
            .to_jiff()
            .map(|at| human::ago(Some(at), jiff::Timestamp::now()));
        text.unwrap_or_default().to_lowercase()
    };
    let mut rows = match &status.git {
        None => vec![("Follows", "the tags of its images".to_owned())],
        Some(git) if !with_settings => vec![
            ("Follows", git.source.clone()),
            ("Checked", ago(status.checked_at)),
        ],
        Some(git) => {
            let environment = Some(&git.environment).filter(|name| !name.is_empty());
            let pipeline = git.pipeline.clone().unwrap_or_default();
            let options = [
                flags("-f", &git.files),
                flags("--profile", &git.profiles),
                flags("--env", environment),
            ];
            vec![
                (
                    "Follows",
                    format!("{}, every {}", git.source, GoDuration(git.interval)),
                ),
                ("Options", options.concat().trim().to_owned()),
                ("Runs with", access(git)),
                ("Deploys", pipeline.describe(&status.forge)),
                ("Previews", previews(&pipeline, &status.previews)),
                (
                    "Stored",
                    git.stored
                        .iter()
                        .filter(|file| file.has_content)
                        .map(|file| file.path.as_str())
                        .collect::<Vec<_>>()
                        .join(", "),
                ),
                ("Deploy key", status.deploy_key.clone()),
                ("Host key", git.host_key.clone()),
                ("Checked", ago(status.checked_at)),
            ]
        }
    };
    rows.extend(with_settings.then(|| ("Logins", status.logins.join(", "))));
    rows.extend([
        ("State", status.summary()),
        ("Forge", status.forge_error.clone()),
    ]);
    for result in status.results() {
        let label = if result.images.is_empty() {
            "Commit"
        } else {
            "Images"
        };
        let since = if status.phase == FollowPhase::Paused && result.is_success() {
            " before the pause"
        } else {
            ""
        };
        rows.push((
            label,
            format!(
                "{}, {}: {}{since}",
                result.title(),
                ago(result.ended_at),
                result.outcome.label()
            ),
        ));
    }
    for (service, text) in &status.waiting_images {
        rows.push(("New image", format!("{service}: {text}")));
    }

    for (label, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
        output::line(format!(
            "{:12}{}",
            format!("{label}:"),
            printable::one_line(text)
        ))?;
    }
    if status.phase == FollowPhase::Paused {
        output::note(format!(
            "Resuming deploys the newest revision, so revert a faulty one first. To continue, run: shoal project -p {name} sync --resume"
        ));
    }
    Ok(())
}
