//! Keeps each service on the nodes that have files in its host paths, by adding constraints.
//!
//! A label records the added constraints, so that they last while such a node is down or gone.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use shoal_api_types::wire::{
    BindOptions, DeployedGroup, DeploymentVerdict, HostPathNode, HostPathSurvey, Mount, ServiceSpec,
};
use shoal_types::{project_files::HOST_PATHS_LABEL, spec::Constraint};

use crate::model::{
    desired::Desired,
    existing::Existing,
    hazard::{Hazard, Kind},
    spec::mounts,
};

/// The added constraints of one service, by path.
type Added = BTreeMap<String, Vec<String>>;

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// The new mounts that may miss their files.
    pub hazards: Vec<Hazard>,
    /// Pairs of a service's name and the reason why it cannot be deployed.
    pub problems: Vec<(String, String)>,
}

/// Restricts the services to the nodes that have their files. `verdict` is about `desired`.
pub(crate) fn apply(
    desired: &mut Desired,
    existing: &Existing,
    verdict: &DeploymentVerdict,
) -> Outcome {
    let specs = desired.services.iter().map(|service| &service.spec);
    let named: Vec<String> = specs
        .filter(|spec| names_node(spec))
        .map(|spec| spec.name.clone())
        .collect();

    let mut outcome = Outcome::default();
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let name = spec.name.clone();
        let group = verdict
            .groups
            .iter()
            .find(|group| group.services.contains(&name));
        let mut members = group
            .iter()
            .flat_map(|group| &group.services)
            .chain([&name]);
        let is_named = members.any(|member| named.contains(member));
        let old = existing.service(&name).map(|old| &old.spec);

        let (mut added, mut located) = (Added::new(), Vec::new());
        for survey in verdict
            .host_paths
            .iter()
            .filter(|survey| survey.service == name)
        {
            let case = Case {
                survey,
                old,
                group,
                is_named,
            };
            let constraints = case.decide(&mut outcome);
            let holders = case.candidates(Some(true));
            // Changing the mount of a running service would replace its tasks.
            if !is_named && !holders.is_empty() && !case.old_mount().is_some_and(is_created) {
                forbid_creation(spec, &survey.path);
            }
            if !constraints.is_empty() {
                added.insert(survey.path.clone(), constraints);
                if !holders.is_empty() {
                    located.push((survey.path.as_str(), holders));
                }
            }
        }
        outcome
            .problems
            .extend(conflict(&located).map(|problem| (name.clone(), problem)));
        restrict(spec, &added);
    }
    outcome
}

/// Gives `spec` the constraints that were added to `current`, for the paths that both mount.
pub(crate) fn keep(spec: &mut ServiceSpec, current: &ServiceSpec) {
    let mut kept = added_to(current);
    kept.retain(|path, _| {
        mounts(spec)
            .iter()
            .any(|mount| path_of(mount) == Some(path.as_str()))
    });
    if kept.is_empty() {
        return;
    }

    let mut added = added_to(spec);
    let placement = spec.task_template.placement.get_or_insert_default();
    placement
        .constraints
        .retain(|text| !added.values().any(|all| all.contains(text)));
    if !names_node(spec) {
        added.extend(kept);
    }
    restrict(spec, &added);
}

/// One host path of one service.
struct Case<'a> {
    survey: &'a HostPathSurvey,
    old: Option<&'a ServiceSpec>,
    group: Option<&'a DeployedGroup>,
    /// The user has selected the node of the service or of its group.
    is_named: bool,
}

impl<'a> Case<'a> {
    /// Returns the constraints to add.
    fn decide(&self, outcome: &mut Outcome) -> Vec<String> {
        let (service, path) = (&self.survey.service, &self.survey.path);
        let [holders, empty, silent] =
            [Some(true), Some(false), None].map(|answer| self.candidates(answer));
        let is_new = self.old_mount().is_none();
        // A constraint that names a node would make a pinned group leave its files behind.
        let is_fixed = self.is_named || self.is_pinned();

        let earlier = self.old.and_then(|old| added_to(old).remove(path));
        if let Some(earlier) = earlier.filter(|_| !self.is_named)
            && (is_fixed || holders.is_empty() || !silent.is_empty())
        {
            outcome.notes.push(format!(
                "Host path {path}: {service} keeps {}",
                earlier.join(" and ")
            ));
            return earlier;
        }
        if holders.is_empty() {
            self.explain_absence(outcome);
            return Vec::new();
        }
        if is_fixed || (empty.is_empty() && (silent.is_empty() || !is_new)) {
            if is_new {
                outcome.notes.push(format!(
                    "Host path {path} has files for {service} on {}",
                    names(&holders)
                ));
            }
            return Vec::new();
        }

        let moves = if self.old.is_some() {
            "; any tasks on other nodes move"
        } else {
            ""
        };
        outcome.notes.push(format!(
            "Host path {path} has files on {}, so {service} runs only there{moves}",
            names(&holders)
        ));
        if let [only] = holders[..] {
            return vec![self.constraint("==", only)];
        }
        let others = empty.iter().chain(&silent);
        let mut constraints: Vec<_> = others.map(|node| self.constraint("!=", node)).collect();
        constraints.sort();
        constraints
    }

    /// Reports that no node that may run the service is known to have files.
    fn explain_absence(&self, outcome: &mut Outcome) {
        let (service, path) = (&self.survey.service, &self.survey.path);
        let nodes = self.survey.nodes.iter();
        let elsewhere: Vec<_> = nodes.filter(|node| node.has_files == Some(true)).collect();
        let (silent, is_new) = (self.candidates(None), self.old_mount().is_none());

        let hazard = |text: String| Hazard::new(Kind::Detach, path, service, &text);

        if !silent.is_empty() {
            outcome.hazards.extend(is_new.then(|| hazard(format!(
                "{service} may start with an empty {path}, because {} did not answer. If the files are there, add the constraint node.hostname==NODE",
                names(&silent)
            ))));
        } else if elsewhere.is_empty() {
            outcome.notes.extend(
                is_new.then(|| format!("Host path {path} has no files for {service} on any node")),
            );
        } else if is_new && self.is_pinned() && !self.is_named {
            outcome.problems.push((service.clone(), format!(
                "{path} has files on {}, but a host path that the stack has written to keeps the service on another node. Copy the files there, or add the constraint node.hostname==NODE",
                names(&elsewhere)
            )));
        } else if is_new {
            outcome.hazards.push(hazard(format!(
                "{service} would not see the files in {path} on {}, because constraints keep it on other nodes",
                names(&elsewhere)
            )));
        } else {
            outcome.warnings.push(format!(
                "WARNING: {service} does not see the files in {path} on {}, because constraints or written host paths keep it on other nodes",
                names(&elsewhere)
            ));
        }
    }

    /// Returns the nodes that may run the service and gave this answer.
    fn candidates(&self, has_files: Option<bool>) -> Vec<&'a HostPathNode> {
        let is_home = |node: &HostPathNode| match self.group {
            Some(group) if self.is_named || self.is_pinned() => {
                group.node_id.is_empty() || group.node_id == node.id
            }
            _ => true,
        };
        let nodes = self.survey.nodes.iter();
        nodes
            .filter(|node| node.meets_constraints && node.has_files == has_files && is_home(node))
            .collect()
    }

    /// Returns whether the managers already keep the group on the node of a written path.
    fn is_pinned(&self) -> bool {
        self.group
            .is_some_and(|group| group.paths.iter().any(|path| !path.nodes.is_empty()))
    }

    fn old_mount(&self) -> Option<&'a Mount> {
        mounts(self.old?)
            .iter()
            .find(|mount| path_of(mount) == Some(self.survey.path.as_str()))
    }

    /// Prefers the host name, which a machine keeps when it joins again.
    fn constraint(&self, operator: &str, node: &HostPathNode) -> String {
        let by_name = format!("node.hostname{operator}{}", node.hostname);
        let nodes = self.survey.nodes.iter();
        let namesakes = nodes.filter(|other| other.hostname.eq_ignore_ascii_case(&node.hostname));
        if namesakes.count() == 1 && Constraint::parse(&by_name).is_ok() {
            return by_name;
        }
        // Without spaces, it would be taken for the constraint of a project's own directory.
        format!("node.id {operator} {}", node.id)
    }
}

/// Describes where the paths are, if no node has all of them.
fn conflict(located: &[(&str, Vec<&HostPathNode>)]) -> Option<String> {
    let has_all = |id: &str| {
        located
            .iter()
            .all(|(_, nodes)| nodes.iter().any(|node| node.id == id))
    };
    if located.first()?.1.iter().any(|node| has_all(&node.id)) {
        return None;
    }

    let places: Vec<_> = located
        .iter()
        .map(|(path, nodes)| format!("{path} is on {}", names(nodes)))
        .collect();
    Some(format!(
        "no node has the files of all host paths: {}. Copy them to one node, or add the constraint node.hostname==NODE",
        places.join("; ")
    ))
}

fn names(nodes: &[&HostPathNode]) -> String {
    let mut names: Vec<_> = nodes.iter().map(|node| node.hostname.as_str()).collect();
    names.sort_unstable();
    names.join(", ")
}

fn names_node(spec: &ServiceSpec) -> bool {
    let mut texts = spec.task_template.constraints().iter();
    texts.any(|text| Constraint::parse(text).is_ok_and(|constraint| constraint.names_node()))
}

/// Leaves out the constraints that the user has removed since.
fn added_to(spec: &ServiceSpec) -> Added {
    let label = spec.labels.get(HOST_PATHS_LABEL);
    let mut added: Added = label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    added.retain(|_, all| {
        all.iter()
            .all(|text| spec.task_template.constraints().contains(text))
    });
    added
}

fn restrict(spec: &mut ServiceSpec, added: &Added) {
    for (path, constraints) in added {
        forbid_creation(spec, path);
        let placement = spec.task_template.placement.get_or_insert_default();
        for text in constraints {
            if !placement.constraints.contains(text) {
                placement.constraints.push(text.clone());
            }
        }
    }
    if !added.is_empty() {
        spec.labels.insert(
            HOST_PATHS_LABEL.to_owned(),
            serde_json::json!(added).to_string(),
        );
    }
}

/// Returns the host path of a bind mount, or of a volume with the option `o: bind`.
pub(crate) fn path_of(mount: &Mount) -> Option<&str> {
    if mount.kind == "bind" {
        return Some(&mount.source);
    }

    let driver = mount.volume_options.as_ref()?.driver_config.as_ref()?;
    let device = driver.options.get("device")?;
    let mut flags = driver.options.get("o")?.split(',');
    flags
        .any(|flag| matches!(flag, "bind" | "rbind"))
        .then_some(device.as_str())
}

pub(crate) fn is_created(mount: &Mount) -> bool {
    mount.bind_options.iter().any(|bind| bind.create_mountpoint)
}

/// Makes a node that lacks the path, such as one that joins later, reject the task.
fn forbid_creation(spec: &mut ServiceSpec, path: &str) {
    for mount in &mut spec.container_mut().mounts {
        if mount.source == path && is_created(mount) {
            mount.bind_options.get_or_insert_default().create_mountpoint = false;
            mount
                .bind_options
                .take_if(|bind| *bind == BindOptions::default());
        }
    }
}
