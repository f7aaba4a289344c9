//! The leader's forecast of where a deployment's data will be.

use std::collections::BTreeMap;

use shoal_api_types::wire::DeploymentVerdict;

use super::hazard::Stranded;

/// What the leader expects to happen to the data.
#[derive(Debug, Default)]
pub struct Forecast {
    pub empty_volumes: Vec<String>,
    pub stranded: Vec<Stranded>,
    /// The plan's lines, by the name of their volume.
    pub lines: BTreeMap<String, String>,
    /// The lines about protected volumes, once the links of the groups are final.
    pub protection: Option<Vec<String>>,
}

impl Forecast {
    pub fn of(verdict: &DeploymentVerdict, has_own_line: impl Fn(&str) -> bool) -> Self {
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
            protection: verdict
                .problems
                .is_empty()
                .then(|| verdict.protection_notes.clone()),
        }
    }
}
