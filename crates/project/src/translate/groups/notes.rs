//! Describes groups in plans and errors.

use shoal_api_types::{convert::options, wire::DeployedGroup};

pub(crate) fn refusal(group: &DeployedGroup) -> String {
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
pub(crate) fn describe(group: &DeployedGroup) -> Vec<String> {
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

pub(crate) fn proxy_note(proxy: &str, unseen: &[String]) -> String {
    let start =
        format!("{proxy} mounts the API socket, which lists only the containers of its node");
    if unseen.is_empty() {
        format!("{start}, so the other services run there too")
    } else {
        format!("{start}, so it may not see {}", unseen.join(", "))
    }
}
