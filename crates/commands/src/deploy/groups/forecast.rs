//! The leader's forecast for the groups and the data of a deployment.

use std::collections::BTreeMap;

use shoal_api_types::wire::DeploymentVerdict;

use crate::{
    deploy::hazards::Stranded,
    error::Result,
    stack::{deploy::Deployment, dry_run, plan::Existing},
};

/// Asks the cluster where the groups of a deployment would run.
#[derive(Clone, Copy)]
pub(in crate::deploy) struct Forecaster<'a> {
    /// The verdicts of the deployment's dry run.
    pub(in crate::deploy) answers: &'a dry_run::Answers,
    pub(in crate::deploy) prunes: bool,
}

impl Forecaster<'_> {
    /// Returns `None` if the services do not fit in one request.
    pub(super) async fn ask(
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

/// What the leader expects to happen to the data.
#[derive(Debug, Default)]
pub(in crate::deploy) struct Forecast {
    pub(in crate::deploy) empty_volumes: Vec<String>,
    pub(in crate::deploy) stranded: Vec<Stranded>,
    /// The plan's lines, by the name of their volume.
    pub(in crate::deploy) lines: BTreeMap<String, String>,
    /// The lines about protected volumes, once the links of the groups are final.
    pub(in crate::deploy) protection: Option<Vec<String>>,
}

impl Forecast {
    pub(super) fn of(verdict: &DeploymentVerdict, has_own_line: impl Fn(&str) -> bool) -> Self {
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
