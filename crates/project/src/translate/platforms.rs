//! Chooses the architecture of each build, and explains where a service's image cannot run.
//!
//! A built image has one architecture. The scheduler keeps tasks on the nodes that can run it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{self, ServiceSpec};
use shoal_compose::Loaded;
use shoal_types::spec::Platform;

use crate::{
    error::{Error, Result},
    model::{desired::Desired, existing::Existing},
};

/// The architectures of a cluster, under the names that images use.
#[derive(Debug, Default)]
pub struct Architectures {
    /// The architecture of the manager that builds.
    pub builder: String,
    /// Each architecture in the cluster, with the name that its nodes report.
    pub nodes: BTreeMap<String, String>,
    /// For each service, those of the nodes that it may use, the most common first. Only a mixed
    /// cluster is asked for them.
    pub candidates: BTreeMap<String, Vec<String>>,
}

impl Architectures {
    /// Turns each service's `platform` into a constraint. A platform that no node has is not an
    /// error, because earlier releases ignored the key.
    pub(crate) fn constrain(&self, loaded: &mut Loaded) {
        for (name, service) in &mut loaded.project.services.0 {
            let text = service.platform.0.to_lowercase();
            if matches!(text.as_str(), "" | "linux") || self.nodes.is_empty() {
                continue;
            }

            let wanted = text.trim_start_matches("linux/").split('/').next();
            let wanted = Platform::image_architecture(wanted.unwrap_or_default());
            if let Some(reported) = self.nodes.get(&wanted) {
                let constraints = &mut service.deploy.placement.constraints;
                constraints.push(format!("node.platform.arch=={reported}"));
            } else {
                let present: Vec<String> = self
                    .nodes
                    .keys()
                    .map(|name| format!("linux/{name}"))
                    .collect();
                let message = format!(
                    "is ignored, because no node has it: use {}",
                    present.join(" or ")
                );
                loaded
                    .report
                    .warning_at(&["services", name, "platform"], &message);
            }
        }
    }

    /// Returns the architecture for an image that `services` use. The `current` one comes first, so
    /// that a deployment through another manager moves no task and no volume.
    pub fn target(&self, services: &[&str], current: Option<&str>) -> String {
        let lists: Vec<&Vec<String>> = services
            .iter()
            .filter_map(|name| self.candidates.get(*name))
            .collect();
        let others = lists.iter().copied().flatten().map(String::as_str);
        let mut choices = current
            .into_iter()
            .chain([self.builder.as_str()])
            .chain(others);
        let suits_all = |choice: &&str| {
            !lists.is_empty()
                && lists
                    .iter()
                    .all(|list| list.iter().any(|name| name == choice))
        };
        choices.find(suits_all).unwrap_or(&self.builder).to_owned()
    }

    /// Returns a line for each service whose pinned image excludes some of its nodes. Fails if a new
    /// image excludes all of them.
    pub fn check(&self, desired: &mut Desired, existing: &Existing) -> Result<Vec<String>> {
        let (mut notes, mut errors) = (Vec::new(), Vec::new());
        for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
            narrow_arm(spec);
            let is_deployed = existing.service(&spec.name).is_some_and(|old| {
                old.spec.image() == spec.image()
                    && old.spec.task_template.placement == spec.task_template.placement
            });
            match self.describe(spec) {
                Ok(note) => notes.extend(note),
                Err(text) if is_deployed || spec.mode.replicas() == Some(0) => notes.push(text),
                Err(text) => errors.push(Error::Message(text)),
            }
        }
        Error::all(errors).map(|()| notes)
    }

    fn describe(&self, spec: &ServiceSpec) -> Result<Option<String>, String> {
        let supported: BTreeSet<String> = platforms(spec)
            .iter()
            .filter(|platform| platform.os == "linux")
            .map(|platform| Platform::image_architecture(&platform.architecture))
            .collect();
        let candidates = self.candidates.get(&spec.name).cloned();
        let candidates = candidates.unwrap_or_else(|| self.nodes.keys().cloned().collect());
        let (usable, excluded): (Vec<_>, Vec<_>) = candidates
            .into_iter()
            .partition(|name| supported.contains(name));
        if supported.is_empty() || supported.contains("") || excluded.is_empty() {
            return Ok(None);
        }

        let (name, excluded) = (&spec.name, excluded.join(" or "));
        if usable.is_empty() {
            return Err(format!(
                "{name} cannot run: its image is for {}, but the nodes that it may use are {excluded}. Use another image, or change its platform or constraints",
                Vec::from_iter(supported).join(" and ")
            ));
        }
        Ok(Some(format!(
            "{name}: runs only on {} nodes, because its image does not support {excluded}. To use all nodes, push a multi-platform image to a registry",
            usable.join(" and ")
        )))
    }
}

pub(crate) fn platforms(spec: &ServiceSpec) -> &[wire::Platform] {
    let placement = spec.task_template.placement.as_ref();
    placement.map_or(&[], |placement| &placement.platforms)
}

pub(crate) fn linux(architecture: &str) -> wire::Platform {
    wire::Platform {
        architecture: architecture.to_owned(),
        os: "linux".to_owned(),
    }
}

/// As in Docker, 32-bit ARM is pinned as any architecture. That would put an image for only ARM on
/// amd64 nodes.
pub(crate) fn narrow_arm(spec: &mut ServiceSpec) {
    if let Some(placement) = &mut spec.task_template.placement
        && placement.platforms.contains(&linux("arm64"))
        && !placement.platforms.contains(&linux("amd64"))
    {
        placement
            .platforms
            .retain(|platform| !platform.architecture.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::load;

    /// An amd64 manager builds. Service `any` may use all nodes, and `pi` only those with ARM.
    fn mixed() -> Architectures {
        let nodes = [("amd64", "x86_64"), ("arm64", "aarch64")];
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        Architectures {
            builder: "amd64".to_owned(),
            nodes: nodes.map(|(a, b)| (a.to_owned(), b.to_owned())).into(),
            candidates: [
                ("any".to_owned(), list("arm64 amd64")),
                ("pi".to_owned(), list("arm64")),
            ]
            .into(),
        }
    }

    #[test]
    fn a_build_prefers_the_deployed_architecture_and_then_that_of_the_manager() {
        for (services, current, expected) in [
            (vec!["any"], None, "amd64"),
            (vec!["any"], Some("arm64"), "arm64"),
            (vec!["pi"], Some("amd64"), "arm64"),
            (vec!["any", "pi"], None, "arm64"),
            (vec!["unknown"], Some("arm64"), "amd64"),
        ] {
            assert_eq!(mixed().target(&services, current), expected, "{services:?}");
        }
    }

    #[test]
    fn the_plan_names_the_architectures_that_an_image_excludes() {
        for (name, image, expected) in [
            ("any", "amd64,arm64", "Ok(None)"),
            ("any", "amd64,", "Ok(None)"),
            ("any", "amd64", "runs only on amd64 nodes"),
            ("any", "arm64,", "runs only on arm64 nodes"),
            ("pi", "arm64", "Ok(None)"),
            ("pi", "amd64", "Err(\"pi cannot run"),
        ] {
            let mut spec = ServiceSpec::default();
            name.clone_into(&mut spec.name);
            spec.task_template
                .placement
                .get_or_insert_default()
                .platforms = image.split(',').map(linux).collect();
            narrow_arm(&mut spec);

            let found = format!("{:?}", mixed().describe(&spec));
            assert!(found.contains(expected), "{name} {image}: {found}");
        }
    }

    #[test]
    fn a_platform_becomes_a_constraint_if_a_node_has_it() {
        for (platform, expected) in [
            ("linux/arm64/v8", "node.platform.arch==aarch64"),
            ("linux/x86_64", "node.platform.arch==x86_64"),
            ("amd64", "node.platform.arch==x86_64"),
            ("linux/s390x", ""),
            ("windows/amd64", ""),
        ] {
            let text = format!("services: {{a: {{image: x, platform: {platform}}}}}");
            let (_root, mut loaded) = load(&[("compose.yaml", text.as_str())]);
            mixed().constrain(&mut loaded);

            let constraints = &loaded.project.services.0["a"].deploy.placement.constraints;
            assert_eq!(constraints.concat(), expected);
            let warnings = loaded.report.warnings().concat();
            assert_eq!(warnings.contains("no node has it"), expected.is_empty());
        }
    }
}
