//! Asks the cluster where the groups of a deployment will run, describes them in the plan, and
//! writes the chosen nodes into the specs.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::Client,
    convert::{container_options, options},
    wire::{
        DeployedGroup, DeployedService, DeploymentCheck, DeploymentVerdict, Mount, ServiceSpec,
    },
};
use shoal_types::project_files;

use super::{
    defaults::{self, Cluster},
    hazards::Stranded,
    host_paths,
    proxies::{self, Reach},
};
use crate::{
    error::{CliError, Result},
    output,
    stack::{
        compose::Loaded,
        convert::Stack,
        deploy::Deployment,
        desired::Desired,
        dry_run,
        plan::{Existing, is_compose},
        step::{Plan, Step},
    },
};

/// Asks the cluster where the groups of a deployment would run.
#[derive(Clone, Copy)]
pub(super) struct Forecaster<'a> {
    /// The verdicts of the deployment's dry run.
    pub(super) answers: &'a dry_run::Answers,
    pub(super) prunes: bool,
}

/// What the leader expects to happen to the data.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    pub(super) empty_volumes: Vec<String>,
    pub(super) stranded: Vec<Stranded>,
    /// The plan's lines, by the name of their volume.
    pub(super) lines: BTreeMap<String, String>,
}

impl Forecast {
    fn of(verdict: &DeploymentVerdict, has_own_line: impl Fn(&str) -> bool) -> Self {
        let empty = verdict
            .empty_volumes
            .iter()
            .filter(|name| !has_own_line(name));
        let mut lines: BTreeMap<_, _> = empty
            .map(|name| (name.clone(), format!("Volume {name} starts empty")))
            .collect();

        let mut stranded = Vec::new();
        for group in verdict.groups.iter().filter(|group| !group.node.is_empty()) {
            let to = &group.node;
            for volume in group
                .volumes
                .iter()
                .filter(|volume| volume.nodes.iter().any(|node| node != to))
            {
                lines.insert(
                    volume.name.clone(),
                    format!("Volume {} moves to {to}", volume.name),
                );
            }
            for path in &group.paths {
                let others = path.nodes.iter().filter(|node| *node != to);
                stranded.extend(others.map(|from| Stranded {
                    source: path.name.clone(),
                    from: from.clone(),
                    to: to.clone(),
                }));
            }
        }
        Self {
            empty_volumes: verdict.empty_volumes.clone(),
            stranded,
            lines,
        }
    }
}

/// Fails if a group cannot run on any node.
pub(super) async fn plan(
    deployment: &mut Deployment<'_>,
    existing: &Existing,
    loaded: &mut Loaded,
    cluster: Cluster,
    forecaster: Forecaster<'_>,
) -> Result<Forecast> {
    if !cluster.supports_projects {
        loaded
            .report
            .plan_notes
            .extend(notes_without_groups(&deployment.desired));
        return Ok(Forecast::default());
    }
    resolve_links(&mut deployment.desired, &deployment.stack, loaded);
    loaded.report.check()?;
    locate_host_paths(deployment, existing, loaded, forecaster.prunes).await?;

    // An empty label turns the automatic links off.
    let mut proxies = proxies::find(&deployment.desired);
    let labels: Vec<_> = specs(&deployment.desired)
        .map(|spec| spec.labels.clone())
        .collect();
    for spec in specs(&deployment.desired) {
        if spec
            .labels
            .get(options::GROUP_WITH)
            .is_some_and(String::is_empty)
        {
            proxies.retain(|proxy| *proxy != spec.name);
        }
    }

    // The links of a proxy are a guess, so they give way to constraints and data.
    let (mut verdict, mut unseen) = (DeploymentVerdict::default(), BTreeMap::new());
    for reach in [Reach::Stack, Reach::Backends, Reach::Nothing] {
        for (service, labels) in deployment.desired.services.iter_mut().zip(&labels) {
            service.spec.labels.clone_from(labels);
        }
        for proxy in &proxies {
            unseen.insert(proxy, proxies::link(&mut deployment.desired, proxy, reach));
        }

        let Some(answer) = forecaster.ask(deployment, existing).await? else {
            let note =
                "The project is too large to plan its groups; they get their nodes as they start";
            loaded.report.plan_notes.push(note.to_owned());
            return Ok(Forecast::default());
        };
        verdict = answer;
        let mut refused = verdict
            .groups
            .iter()
            .filter(|group| !group.problem.is_empty());
        if !refused.any(|group| group.services.iter().any(|name| proxies.contains(name))) {
            break;
        }
    }

    let warnings = keep_ungrouped(&mut deployment.desired, existing, &verdict.groups);
    if !warnings.is_empty()
        && let Some(answer) = forecaster.ask(deployment, existing).await?
        && answer.problems.is_empty()
    {
        verdict = answer;
        warnings.iter().for_each(output::note);
        loaded.report.plan_notes.extend(warnings);
    }

    for group in verdict
        .groups
        .iter()
        .filter(|group| !group.problem.is_empty())
    {
        let first = specs(&deployment.desired).find(|spec| group.services.contains(&spec.name));
        let name = first.map_or("", |spec| key(&deployment.stack, &spec.name));
        loaded.report.problem(&["services", name], refusal(group));
    }
    loaded.report.check()?;

    let notes = &mut loaded.report.plan_notes;
    for group in &verdict.groups {
        if is_settled(group) {
            loaded.report.standing_notes.extend(describe(group));
        } else {
            notes.extend(describe(group));
        }
    }
    notes.extend(
        unseen
            .iter()
            .map(|(proxy, others)| proxy_note(proxy, others)),
    );
    set_nodes(&mut deployment.desired, existing, &verdict.groups);
    Ok(Forecast::of(&verdict, |name| {
        is_filled(&deployment.desired, name)
    }))
}

/// Asks the nodes for the files in the host paths, and restricts the services accordingly.
async fn locate_host_paths(
    deployment: &mut Deployment<'_>,
    existing: &Existing,
    loaded: &mut Loaded,
    prunes: bool,
) -> Result {
    if specs(&deployment.desired)
        .flat_map(mounts)
        .all(|mount| host_paths::path_of(mount).is_none())
    {
        return Ok(());
    }

    let request = dry_run::services(&deployment.desired, existing, &deployment.stack, prunes);
    let verdict = match deployment
        .api
        .check_deployment(&request)
        .flag("hostPaths", true)
        .await
    {
        Err(error) if error.status() == Some(413) => None,
        verdict => Some(verdict?),
    };
    let Some(verdict) = verdict.filter(|verdict| verdict.problems.is_empty()) else {
        for service in &mut deployment.desired.services {
            if let Some(old) = existing.service(&service.spec.name) {
                host_paths::keep(&mut service.spec, &old.spec);
            }
        }
        output::note(
            "WARNING: failed to look for the files of host paths. If only some nodes have them, add a placement constraint",
        );
        return Ok(());
    };

    let outcome = host_paths::apply(&mut deployment.desired, existing, &verdict);
    for (name, problem) in outcome.problems {
        loaded.report.problem(
            &["services", key(&deployment.stack, &name), "volumes"],
            problem,
        );
    }
    loaded.report.check()?;

    outcome.warnings.iter().for_each(output::note);
    loaded.report.plan_notes.extend(outcome.notes);
    loaded.report.plan_notes.extend(outcome.warnings);
    Ok(())
}

/// Keeps Swarm's rules for the services that already run under them and cannot form their group,
/// so that a project from release 0.3.0 can still be updated. Returns a warning for each group.
fn keep_ungrouped(
    desired: &mut Desired,
    existing: &Existing,
    groups: &[DeployedGroup],
) -> Vec<String> {
    let can_stay = |spec: &ServiceSpec| {
        let parsed = container_options::parse(&spec.labels).unwrap_or_default();
        let old = existing.service(&spec.name);
        old.is_some_and(|old| !is_compose(&old.spec)) && parsed.network_owner().is_none()
    };
    // Without a task, Swarm's rules could pick one copy of a split volume.
    let runs = |name: &String| {
        let status = existing
            .service(name)
            .and_then(|old| old.service_status.as_ref());
        status.is_some_and(|status| status.running_tasks > 0)
    };

    let mut warnings = Vec::new();
    for group in groups.iter().filter(|group| !group.problem.is_empty()) {
        let all = desired.services.iter_mut().map(|service| &mut service.spec);
        let members: Vec<_> = all
            .filter(|spec| group.services.contains(&spec.name))
            .collect();
        if !group.services.iter().any(runs) || !members.iter().all(|spec| can_stay(spec)) {
            continue;
        }

        for spec in members {
            // The default policy would make a reader wait for a node that it cannot use.
            let old = existing.service(&spec.name);
            if old.is_some_and(|old| !old.spec.labels.contains_key(options::VOLUMES))
                && defaults::writable(spec).all(|mount| mount.kind != "volume")
            {
                spec.labels
                    .retain(|label, value| label != options::VOLUMES || value != "follow");
            }
            spec.labels
                .insert(options::COMPOSE.to_owned(), "false".to_owned());
        }
        warnings.push(format!(
            "WARNING: {}. They keep their placement, so tasks on different nodes do not share files, and new tasks get empty anonymous volumes",
            refusal(group)
        ));
    }
    warnings
}

/// Describes the groups that a rollback moves, and the volumes that it finds empty. Fails if a
/// group could not run on any node.
pub(super) async fn check_rollback(api: &Client, plan: &mut Plan) -> Result<Forecast> {
    let mut request = DeploymentCheck::default();
    for step in &plan.steps {
        match step {
            Step::Remove(service) => request.remove.push(service.id.clone()),
            Step::Submit(submission) => request.services.push(DeployedService {
                id: submission.old.as_ref().map(|old| old.id.clone()),
                spec: submission.spec.clone(),
            }),
            _ => {}
        }
    }
    let verdict = match api.check_deployment(&request).await {
        Err(error) if error.status() == Some(413) => return Ok(Forecast::default()),
        verdict => verdict?,
    };

    if let Some(group) = verdict
        .groups
        .iter()
        .find(|group| !group.problem.is_empty())
    {
        return Err(CliError::message(format!(
            "cannot roll back: {}",
            refusal(group)
        )));
    }
    let moved = verdict.groups.iter().filter(|group| !stays(group));
    plan.notes.extend(moved.flat_map(describe));
    let forecast = Forecast::of(&verdict, |_| false);
    plan.data.extend(forecast.lines.values().cloned());
    Ok(forecast)
}

impl Forecaster<'_> {
    /// Returns `None` if the services do not fit in one request.
    async fn ask(
        self,
        deployment: &Deployment<'_>,
        existing: &Existing,
    ) -> Result<Option<DeploymentVerdict>> {
        let request = dry_run::services(
            &deployment.desired,
            existing,
            &deployment.stack,
            self.prunes,
        );
        if let Some(verdict) = self.answers.about(&request) {
            return Ok(Some(verdict.clone()));
        }

        match deployment.api.check_deployment(&request).await {
            Err(error) if error.status() == Some(413) => Ok(None),
            verdict => Ok(Some(verdict?)),
        }
    }
}

fn specs(desired: &Desired) -> impl Iterator<Item = &ServiceSpec> {
    desired.services.iter().map(|service| &service.spec)
}

fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts)
}

/// Returns a service's key in the Compose file.
fn key<'a>(stack: &Stack<'_>, name: &'a str) -> &'a str {
    name.strip_prefix(&stack.scope("")).unwrap_or(name)
}

/// Replaces the keys in each `shoal.group.with` with the names that the services have in the cluster.
fn resolve_links(desired: &mut Desired, stack: &Stack<'_>, loaded: &mut Loaded) {
    let known: Vec<String> = specs(desired).map(|spec| spec.name.clone()).collect();
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let Some(label) = spec.labels.get_mut(options::GROUP_WITH) else {
            continue;
        };

        let mut names = Vec::new();
        for name in label
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            let found = [name.to_owned(), stack.scope(name)]
                .into_iter()
                .find(|n| known.contains(n));
            if found.is_none() {
                let path = [
                    "services",
                    key(stack, &spec.name),
                    "deploy",
                    "labels",
                    options::GROUP_WITH,
                ];
                loaded.report.problem(
                    &path,
                    format!("names {name}, which is not a service of this deployment"),
                );
            }
            names.extend(found);
        }
        *label = names.join(",");
    }
}

/// Returns whether the volume replaces a path of the project. Such a volume has its own plan line.
fn is_filled(desired: &Desired, volume: &str) -> bool {
    let named = specs(desired)
        .flat_map(mounts)
        .filter(|mount| mount.source == volume);
    let mut options = named.filter_map(|mount| mount.volume_options.as_ref());
    options.any(|options| options.labels.contains_key(project_files::PATH_LABEL))
}

/// Labels each member with its group's node, so that the first one to start already goes there.
fn set_nodes(desired: &mut Desired, existing: &Existing, groups: &[DeployedGroup]) {
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let Some(group) = groups
            .iter()
            .find(|group| group.services.contains(&spec.name))
        else {
            continue;
        };

        // The label has no effect on a group that stays, so a drain causes no update later.
        let old = existing
            .service(&spec.name)
            .and_then(|old| old.spec.labels.get(options::GROUP_NODE));
        let new = Some(&group.node_id).filter(|id| !id.is_empty());
        let node = if stays(group) {
            old.or(new)
        } else {
            new.or(old)
        };
        if let Some(node) = node {
            spec.labels
                .insert(options::GROUP_NODE.to_owned(), node.clone());
        }
    }
}

/// Returns whether all of the group's tasks and existing data are on its node.
fn stays(group: &DeployedGroup) -> bool {
    let mut holders = group
        .volumes
        .iter()
        .chain(&group.paths)
        .flat_map(|data| &data.nodes);
    group.relocated.is_empty() && holders.all(|node| *node == group.node)
}

fn refusal(group: &DeployedGroup) -> String {
    let (services, problem) = (group.services.join(", "), &group.problem);
    let data: Vec<&str> = group
        .volumes
        .iter()
        .chain(&group.paths)
        .map(|data| &*data.name)
        .collect();
    if data.is_empty() {
        return format!("all tasks of {services} must run on one node, but {problem}");
    }
    format!(
        "all tasks of {services} must run on one node to share {} (the label {}=any gives each node \
         its own data), but {problem}",
        data.join(", "),
        options::VOLUMES
    )
}

/// Returns the lines of the plan for one group.
/// Returns whether the group's tasks and data are on its node already.
fn is_settled(group: &DeployedGroup) -> bool {
    let mut holders = group
        .volumes
        .iter()
        .chain(&group.paths)
        .flat_map(|data| &data.nodes);
    !group.node.is_empty() && group.relocated.is_empty() && holders.all(|node| *node == group.node)
}

fn describe(group: &DeployedGroup) -> Vec<String> {
    let (services, node) = (group.services.join(", "), &group.node);
    if node.is_empty() {
        return vec![
            format!("Group without a usable home: {services}"),
            format!("  {}", group.warning),
        ];
    }

    let mut lines = vec![format!("Group on {node}: {services}")];
    for volume in &group.volumes {
        let name = &volume.name;
        lines.push(match volume.nodes.iter().find(|holder| *holder != node) {
            Some(source) => {
                format!("  volume {name} moves from {source}; its tasks stop for the last pass")
            }
            None => format!("  volume {name}"),
        });
    }
    for path in &group.paths {
        let name = &path.name;
        let kind = if name.starts_with('/') {
            "host path"
        } else {
            "volume"
        };
        lines.push(format!("  {kind} {name} keeps the group on this node"));
        let left = path.nodes.iter().filter(|holder| *holder != node);
        lines.extend(
            left.map(|holder| format!("  WARNING: the files in {name} on {holder} are not copied")),
        );
    }
    if !group.relocated.is_empty() {
        lines.push(format!(
            "  tasks move here from other nodes: {}",
            group.relocated.join(", ")
        ));
    }
    lines
}

fn proxy_note(proxy: &str, unseen: &[String]) -> String {
    let start =
        format!("{proxy} mounts the API socket, which lists only the containers of its node");
    if unseen.is_empty() {
        format!("{start}, so the other services run there too")
    } else {
        format!("{start}, so it may not see {}", unseen.join(", "))
    }
}

/// Describes how the project differs in a cluster that cannot form groups yet.
fn notes_without_groups(desired: &Desired) -> Vec<String> {
    let mut tasks: BTreeMap<&str, u64> = BTreeMap::new();
    let mut affected = proxies::find(desired);
    for spec in specs(desired).filter(|spec| !proxies::is_global(spec)) {
        let volumes =
            mounts(spec).filter(|mount| mount.kind == "volume" && !mount.source.is_empty());
        for mount in volumes.filter(|mount| !mount.source.contains("{{")) {
            let count = tasks.entry(&mount.source).or_default();
            *count = count.saturating_add(spec.mode.replicas().unwrap_or(1));
        }
        let paths = defaults::writable(spec).filter(|mount| mount.kind == "bind");
        affected.extend(paths.map(|mount| mount.source.clone()));
    }
    affected.extend(
        tasks
            .into_iter()
            .filter(|(_, n)| *n > 1)
            .map(|(name, _)| name.to_owned()),
    );
    affected.sort();
    affected.dedup();

    let note = |name| {
        format!(
            "WARNING: until all nodes run Shoal 0.4.0, tasks that need {name} may run on different nodes and not share it"
        )
    };
    affected.into_iter().map(note).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, stack::desired::DesiredService};

    fn group(holder: &str) -> DeployedGroup {
        typed(json!({
            "Services": ["s_db"], "Node": "two", "NodeID": "2",
            "Volumes": [{"Name": "s_data", "Nodes": [holder]}],
            "Paths": [{"Name": "/srv", "Nodes": [holder]}],
        }))
    }

    fn project() -> Desired {
        let spec = typed(json!({
            "Name": "s_db",
            "Mode": {"Replicated": {"Replicas": 2}},
            "TaskTemplate": {"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "s_data"}]}},
        }));
        Desired {
            services: vec![DesiredService {
                spec,
                ..DesiredService::default()
            }],
            ..Desired::default()
        }
    }

    #[test]
    fn the_plan_names_moves_and_files_that_stay_behind() {
        assert_eq!(
            describe(&group("one")),
            [
                "Group on two: s_db",
                "  volume s_data moves from one; its tasks stop for the last pass",
                "  host path /srv keeps the group on this node",
                "  WARNING: the files in /srv on one are not copied",
            ]
        );
    }

    #[test]
    fn the_node_label_changes_only_if_the_group_moves() {
        let existing = Existing {
            services: typed(
                json!([{"Spec": {"Name": "s_db", "Labels": {options::GROUP_NODE: "1"}}}]),
            ),
            ..Existing::default()
        };
        for (holder, expected) in [("two", "1"), ("one", "2")] {
            let mut desired = project();
            set_nodes(&mut desired, &existing, &[group(holder)]);
            assert_eq!(
                desired.services[0].spec.labels[options::GROUP_NODE],
                expected
            );
        }
    }

    #[test]
    fn a_cluster_with_an_older_node_gets_a_warning_for_shared_volumes() {
        let notes = notes_without_groups(&project());
        assert!(
            matches!(&notes[..], [note] if note.contains("s_data")),
            "{notes:?}"
        );
    }

    #[test]
    fn only_running_services_of_an_earlier_release_may_stay_apart() {
        let refused = [DeployedGroup {
            problem: "no node fits".to_owned(),
            ..group("one")
        }];
        for (name, labels, running, stays_apart) in [
            ("s_db", json!({}), 1, true),
            ("s_db", json!({options::COMPOSE: "false"}), 1, true),
            ("s_db", json!({options::COMPOSE: "true"}), 1, false),
            ("s_db", json!({}), 0, false),
            ("s_other", json!({}), 1, false),
        ] {
            let old = json!({"Spec": {"Name": name, "Labels": labels}, "ServiceStatus": {"RunningTasks": running}});
            let existing = Existing {
                services: vec![typed(old)],
                ..Existing::default()
            };

            let mut desired = project();
            let warnings = keep_ungrouped(&mut desired, &existing, &refused);
            assert_eq!(warnings.len(), usize::from(stays_apart));
            assert_eq!(
                desired.services[0]
                    .spec
                    .labels
                    .contains_key(options::COMPOSE),
                stays_apart
            );
        }
    }
}
