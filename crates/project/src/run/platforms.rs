//! Chooses the platform of each build from the cluster's nodes.

use std::collections::BTreeMap;

use shoal_api_types::wire::ServiceSpec;
use shoal_types::spec::Platform;

use super::{
    dry_run, outside::Deployment, retry::concurrently, submit::Submitter, survey::FullSurvey,
};
use crate::{
    error::Result,
    model::existing::Existing,
    translate::{
        builds::Request,
        platforms::{Architectures, linux, narrow_arm, platforms},
    },
};

impl Architectures {
    pub fn of(survey: &FullSurvey) -> Self {
        let nodes = survey.nodes.iter();
        let names = nodes.map(|node| node.description.platform.architecture.clone());
        let known = names.filter(|name| !name.is_empty());
        Self {
            builder: Platform::image_architecture(&survey.manager.info.architecture),
            nodes: known
                .map(|name| (Platform::image_architecture(&name), name))
                .collect(),
            candidates: BTreeMap::new(),
        }
    }

    /// In a mixed cluster, sets the platforms of the builds and of all specs. This precedes the plan
    /// of the groups, because a group's node must run the images of all its services.
    pub async fn choose(
        &mut self,
        submitter: Submitter<'_>,
        deployment: &mut Deployment<'_>,
        existing: &Existing,
        builds: &mut [Request],
        prunes: bool,
    ) -> Result {
        if self.nodes.len() < 2 {
            return Ok(());
        }
        let request = dry_run::services(&deployment.desired, existing, &deployment.stack, prunes);
        let verdict = match deployment.cx.check_deployment(&request).await {
            Err(error) if error.status() == Some(413) => return Ok(()),
            verdict => verdict?,
        };
        self.candidates = verdict.architectures;

        let owners: Vec<String> = builds
            .iter()
            .map(|build| deployment.stack.scope(&build.service))
            .collect();
        let mut users: Vec<Vec<&mut ServiceSpec>> = builds.iter().map(|_| Vec::new()).collect();
        let mut pulled = Vec::new();
        for spec in deployment
            .desired
            .services
            .iter_mut()
            .map(|service| &mut service.spec)
        {
            let own = owners.iter().position(|owner| *owner == spec.name);
            let tag = spec.image().trim_end_matches(":latest");
            let shared = builds
                .iter()
                .rposition(|build| build.image.trim_end_matches(":latest") == tag);
            if let Some(index) = own.or(shared) {
                users[index].push(spec);
            } else {
                pulled.push(spec);
            }
        }

        let lookups = pulled.into_iter().map(async |spec| {
            let mut pinned = spec.clone();
            submitter
                .pin(existing.service(&spec.name), &mut pinned)
                .await?;
            narrow_arm(&mut pinned);
            spec.task_template.placement = pinned.task_template.placement;
            Ok(())
        });
        concurrently(lookups)
            .await
            .into_iter()
            .collect::<Result>()?;

        for (build, specs) in builds.iter_mut().zip(users) {
            let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
            let deployed = names.iter().filter_map(|name| existing.service(name));
            let current = deployed
                .map(|old| platforms(&old.spec))
                .find(|all| all.len() == 1);
            let target = self.target(&names, current.map(|all| all[0].architecture.as_str()));
            if target != self.builder {
                build.args.platform = vec![format!("linux/{target}")];
            }
            for spec in specs {
                spec.task_template
                    .placement
                    .get_or_insert_default()
                    .platforms = vec![linux(&target)];
            }
        }
        Ok(())
    }
}
