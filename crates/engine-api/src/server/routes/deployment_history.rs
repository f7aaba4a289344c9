//! Shows the history of a stack, and limits what clients add to it.
//!
//! Long texts are shortened instead of refused, because they must not fail a deployment.

use shoal_engine::clock::now;
use shoal_manager::{
    State,
    projects::{
        deployments::{self, Report},
        settle,
    },
};
use shoal_types::object::{
    Deployer, Deployment, EventKind, HistoryEntry, HistoryResult, Lease, Sensitive, SourceCommit,
    kind,
};

use super::deployments::check_stack;
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::ApiResult,
        query::Query,
    },
    wire::{self, DeploymentResult, json},
};

const MAX_LINE: usize = 200;
const MAX_CHANGES: usize = 8 << 10;
const MAX_ERROR: usize = 4 << 10;
const MAX_MIGRATIONS: usize = 16;
/// The migrations of one deployment share this many bytes.
const MAX_OUTPUT: usize = 32 << 10;

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::DeploymentHistory>> {
    let stack = query.text("stack");
    check_stack(&caller, "stack", stack)?;
    if !caller.sees_stack(Some(stack)) {
        return Ok(Json(wire::DeploymentHistory::default()));
    }
    let state = backend.manager()?.state().await?;

    let records = deployments::records(&state, stack);
    let stored = deployments::history(&state, stack, now()).into_iter().rev();
    let shown = stored.map(|entry| wire::DeploymentEntry {
        is_restorable: entry.attempt == 0
            && records
                .iter()
                .any(|record| record.body.number == entry.number),
        error: redact::error(&caller, &entry.error.0),
        ..show(entry, caller.sees_secrets())
    });
    let lease = state.get_by_name::<kind::Lease>(stack);
    let mut history = wire::DeploymentHistory {
        entries: shown.collect(),
        is_partial: lease.is_some_and(|lease| lease.is_partial()),
        modified: Vec::new(),
        active: lease.and_then(|lease| active(&state, lease)),
        events: events(&state, stack, &caller),
    };

    let mut entries = history.entries.iter_mut();
    if !history.is_partial
        && let Some(live) = entries.find(|entry| entry.result == DeploymentResult::Deployed)
    {
        live.is_live = true;
        history.modified = records
            .last()
            .map(|record| modified(&state, record))
            .unwrap_or_default();
    }
    Ok(Json(history))
}

/// Only an administrator may list tokens and members, so the others see no change of access.
fn events(state: &State, stack: &str, caller: &Caller) -> Vec<wire::ProjectEvent> {
    let stored = deployments::events::of(state, stack).into_iter().rev();
    let visible = stored.filter(|own| own.kind != EventKind::Access || caller.is_admin());
    let shown = visible.map(|own| wire::ProjectEvent {
        time: own.at.into(),
        ended_at: wire::Time(own.ended_at),
        kind: <&str>::from(own.kind).to_owned(),
        by: match own.kind {
            EventKind::Problem => String::new(),
            _ => own.by.to_string(),
        },
        text: own.text,
    });
    shown.collect()
}

/// Returns the person of an event. `user` is the unverified name that the client has sent.
pub(super) fn person(caller: &Caller, user: &str) -> Deployer {
    let token = caller.token_name().unwrap_or_default().to_owned();
    let user = match user {
        "" if token.is_empty() => "an administrator".to_owned(),
        user => line(user),
    };
    Deployer { user, token }
}

fn active(state: &State, lease: &Lease) -> Option<wire::ActiveDeployment> {
    let is_running = deployments::is_running(state, &lease.name, now());
    if !lease.action().is_deployment() || !(is_running || settle::is_pending(state, lease)) {
        return None;
    }

    let settlement = lease.extensions.settlement.as_ref();
    let cancellation = settlement.and_then(|own| own.cancellation.clone());
    Some(wire::ActiveDeployment {
        since: settlement
            .map_or(lease.meta.created_at, |own| own.since)
            .into(),
        cancellation: cancellation.map(|own| own.reason).unwrap_or_default(),
        is_abandoned: !is_running,
    })
}

/// Returns the services of `record` that no longer run its containers.
fn modified(state: &State, record: &Deployment) -> Vec<String> {
    let specs: Vec<wire::ServiceSpec> =
        json::from_slice(record.body.services.0.as_bytes()).unwrap_or_default();
    let differs = |spec: &wire::ServiceSpec| {
        state.service_named(&spec.name).is_none_or(|service| {
            let current = convert::service(service, false, &|_| 32).spec;
            current.task_template.container_spec != spec.task_template.container_spec
        })
    };
    specs
        .into_iter()
        .filter(differs)
        .map(|spec| spec.name)
        .collect()
}

pub(super) fn show(entry: HistoryEntry, sees_secrets: bool) -> wire::DeploymentEntry {
    // The role `read` does not see all settings of a service.
    let change = |line: &str| match line.split_once(": ") {
        Some((key, _)) if !sees_secrets => format!("{key}: changed"),
        _ => line.to_owned(),
    };
    let migration = |(service, Sensitive(output))| wire::MigrationOutput { service, output };

    wire::DeploymentEntry {
        id: match entry.attempt {
            0 => entry.number.to_string(),
            attempt => format!("{}.{attempt}", entry.number),
        },
        started_at: entry.started_at.into(),
        ended_at: entry.ended_at.map(Into::into).unwrap_or_default(),
        user: entry.deployer.user,
        token: entry.deployer.token,
        commit: entry.commit.map(show_commit),
        cause: entry.cause,
        promoted_from: entry.promoted_from,
        restored: entry.restored,
        result: match entry.result {
            HistoryResult::Running => DeploymentResult::Running,
            HistoryResult::Deployed => DeploymentResult::Deployed,
            HistoryResult::Undone => DeploymentResult::Undone,
            HistoryResult::Failed => DeploymentResult::Failed,
            HistoryResult::Interrupted => DeploymentResult::Interrupted,
            HistoryResult::RehearsalPassed => DeploymentResult::RehearsalPassed,
            HistoryResult::RehearsalFailed => DeploymentResult::RehearsalFailed,
            HistoryResult::RehearsalInconclusive => DeploymentResult::RehearsalInconclusive,
        },
        changes: entry.changes.lines().map(change).collect(),
        error: entry.error.0,
        verdict: entry.verdict,
        migrations: entry.migrations.into_iter().map(migration).collect(),
        is_abridged: entry.is_abridged,
        ..wire::DeploymentEntry::default()
    }
}

/// Returns the commit of the stack's last successful deployment.
pub(super) fn live_commit(state: &State, stack: &str) -> Option<wire::DeploymentCommit> {
    let mut entries = deployments::history(state, stack, now()).into_iter();
    entries
        .rfind(|entry| entry.result == HistoryResult::Deployed)?
        .commit
        .map(show_commit)
}

pub(super) fn show_commit(commit: SourceCommit) -> wire::DeploymentCommit {
    wire::DeploymentCommit {
        hash: commit.hash,
        subject: commit.subject,
        author: commit.author,
        is_dirty: commit.is_dirty,
        time: commit.time,
    }
}

pub(super) fn entry(details: wire::DeploymentDetails) -> HistoryEntry {
    HistoryEntry {
        commit: details.commit.map(|commit| SourceCommit {
            hash: line(&commit.hash),
            subject: line(&commit.subject),
            author: line(&commit.author),
            is_dirty: commit.is_dirty,
            time: commit.time,
        }),
        is_rehearsal: details.is_rehearsal,
        cause: line(&details.cause),
        promoted_from: line(&details.promoted_from),
        changes: head(&details.changes.join("\n"), MAX_CHANGES),
        ..HistoryEntry::default()
    }
}

pub(super) fn report(release: &wire::LeaseRelease) -> Report {
    let kept = &release.migrations[release.migrations.len().saturating_sub(MAX_MIGRATIONS)..];
    let outputs = kept.iter().map(|migration| {
        let output = tail(&migration.output, MAX_OUTPUT / kept.len());
        (line(&migration.service), Sensitive(output))
    });
    Report {
        error: Sensitive(head(&release.error, MAX_ERROR)),
        verdict: line(&release.verdict),
        migrations: outputs.collect(),
        recipe: None,
    }
}

fn printable(text: &str) -> String {
    text.replace(
        |c: char| c.is_control() && c != '\n' && c != '\t',
        "\u{fffd}",
    )
}

pub(super) fn line(text: &str) -> String {
    head(text, MAX_LINE).replace(['\n', '\t'], " ")
}

fn head(text: &str, bytes: usize) -> String {
    let mut text = printable(text);
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes));
        text.push('…');
    }
    text
}

fn tail(text: &str, bytes: usize) -> String {
    let mut text = printable(text);
    if text.len() > bytes {
        text.replace_range(..text.ceil_char_boundary(text.len() - bytes), "…");
    }
    text
}

#[cfg(test)]
mod tests {
    use shoal_types::object::{AccessRole, Grant};

    use super::*;
    use crate::server::access::auth::Origin;

    #[test]
    fn a_reader_of_all_stacks_may_name_any_stack() {
        for (stack, expected) in [(None, true), (Some("shop"), true), (Some("blog"), false)] {
            let grant = Grant {
                role: AccessRole::Read,
                stack: stack.map(str::to_owned),
                allow: Vec::new(),
            };
            let caller = Caller::new(Origin::Client, grant);
            assert_eq!(check_stack(&caller, "stack", "shop").is_ok(), expected);
        }
    }

    #[test]
    fn stored_texts_are_short_and_printable() {
        assert_eq!(line("a\x1b[2J\nb"), "a\u{fffd}[2J b");
        assert_eq!(head("äöü", 3), "ä…");
        assert_eq!(tail("äöü", 3), "…ü");
        assert_eq!(tail("äöü", 6), "äöü");
    }

    #[test]
    fn readers_see_only_the_keys_of_changes() {
        let entry = HistoryEntry {
            changes: "Update service web\n  logging.options.token: a -> b".to_owned(),
            ..HistoryEntry::default()
        };
        assert_eq!(
            show(entry, false).changes,
            ["Update service web", "  logging.options.token: changed"]
        );
    }
}
