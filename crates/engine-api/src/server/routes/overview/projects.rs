//! The parts of the overview that `details` adds. Only the listed projects have their history read.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use shoal_engine::clock::now;
use shoal_manager::{
    BackupHealth, BackupStatus, backup_status,
    projects::{activity, deployments, follow, stacks},
};
use shoal_types::{
    Timestamp,
    object::{AccessRole, HistoryResult, PROJECT_BACKUP, kind, project::Activity},
    spec::stack_of,
};

use super::scope::Scope;
use crate::{server::routes::deployment_history, wire};

const RECENT: usize = 5;

/// Returns the selected projects that exist even without services: those that follow a repository,
/// and those that have left data or variables.
pub(super) fn dormant<'a>(scope: &Scope<'a>) -> Vec<&'a str> {
    if !scope.selection.has_details {
        return Vec::new();
    }
    let followed =
        follow::all(scope.state).filter_map(|(name, own)| own.git.is_some().then_some(name));
    let all = followed.chain(stacks::with_leftovers(scope.state));
    all.filter(|name| scope.selection.includes_stack(Some(name)))
        .collect()
}

pub(super) fn searchable(scope: &Scope<'_>, name: &str) -> String {
    if !scope.selection.has_details {
        return name.to_owned();
    }
    // A URL from the address bar ends with a slash.
    urls(scope, name)
        .iter()
        .fold(name.to_owned(), |text, url| format!("{text} {url}/"))
}

fn urls(scope: &Scope<'_>, name: &str) -> Vec<String> {
    let routes = scope
        .state
        .services_in_stack(name)
        .flat_map(|service| service.routes());
    let sorted: BTreeSet<_> = routes
        .map(|route| (route.redirect.is_some(), route.url().len(), route.url()))
        .collect();
    sorted.into_iter().map(|(.., url)| url).collect()
}

pub(super) fn add_details(
    scope: &Scope<'_>,
    volumes: &BTreeSet<&str>,
    overview: &mut wire::Overview,
) {
    let (state, now) = (scope.state, now());
    let may_read = scope.selection.caller.grant().role >= AccessRole::Read;

    for row in &mut overview.stacks {
        row.urls = urls(scope, &row.name);
        if let Some(activity) = activity::all(state, &row.name, false)
            .iter()
            .find(|own| !matches!(own, Activity::Idle | Activity::Unfinished))
        {
            activity.as_str().clone_into(&mut row.activity);
        }
        if !may_read {
            continue;
        }

        if let Some(record) = deployments::records(state, &row.name).last() {
            let live = record
                .extensions
                .history
                .iter()
                .rfind(|entry| entry.result == HistoryResult::Deployed);
            row.release = record.body.number;
            row.commit = live
                .and_then(|entry| Some(entry.commit.as_ref()?.hash.clone()))
                .unwrap_or_default();
        }
        row.backup_at = wire::Time(
            backup_status(state, &format!("{PROJECT_BACKUP}{}", row.name), now)
                .and_then(|own| own.last_at),
        );
    }

    if may_read {
        overview.deployments = recent(scope, now);
        overview.backups = Some(backups(scope, volumes, now));
    }
}

fn recent(scope: &Scope<'_>, now: Timestamp) -> Vec<wire::RecentDeployment> {
    let state = scope.state;
    let recorded = state
        .list::<kind::Deployment>()
        .map(|own| (&own.labels, &own.extensions.history));
    let leased = state
        .list::<kind::Lease>()
        .map(|own| (&own.labels, &own.extensions.history));

    let mut newest = BTreeMap::<&str, Timestamp>::new();
    for (labels, history) in recorded.chain(leased) {
        if let Some(entry) = history.last()
            && let Some(stack) = stack_of(labels)
        {
            let at = newest.entry(stack).or_default();
            *at = entry.started_at.max(*at);
        }
    }
    let mut stacks = Vec::from_iter(newest);
    stacks.sort_by_key(|(_, at)| Reverse(*at));

    let selected = stacks
        .into_iter()
        .filter(|(stack, _)| scope.selection.includes_stack(Some(stack)));
    let shown = selected.filter_map(|(stack, _)| {
        let entry = deployment_history::show(deployments::history(state, stack, now).pop()?, false);
        Some(wire::RecentDeployment {
            stack: stack.to_owned(),
            entry: wire::DeploymentEntry {
                error: String::new(),
                migrations: Vec::new(),
                ..entry
            },
        })
    });
    shown.take(RECENT).collect()
}

fn backups(scope: &Scope<'_>, volumes: &BTreeSet<&str>, now: Timestamp) -> wire::BackupSummary {
    let is_enabled = scope
        .state
        .backup_config()
        .is_some_and(|config| config.body.is_enabled);
    let all = volumes
        .iter()
        .filter_map(|name| backup_status(scope.state, name, now));
    let all: Vec<BackupStatus> = all
        .filter(|own| !is_enabled || own.health != BackupHealth::Off)
        .collect();

    wire::BackupSummary {
        is_enabled,
        volumes: all.len() as u64,
        current: all
            .iter()
            .filter(|own| own.health == BackupHealth::Current && own.damage.is_none())
            .count() as u64,
        oldest_at: wire::Time(all.iter().filter_map(|own| own.last_at).min()),
    }
}
