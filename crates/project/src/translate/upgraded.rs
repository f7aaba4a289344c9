//! Keeps the meaning that release 0.3.0 gave to the files of a stack that it deployed.

use shoal_api_types::{convert::options, wire::Service};
use shoal_compose::{Loaded, Report, Sources};

use crate::{
    error::Result,
    model::{desired::Desired, existing::Existing, stack::Stack},
};

/// The label that says where the files get `COMPOSE_PROJECT_NAME` from, if the flag and the
/// variable differ.
pub(crate) const NAME_SOURCE: &str = "shoal-stack.name-source";
const VARIABLE: &str = "variable";

/// Loads the project. In release 0.3.0, `--project-name` did not override `COMPOSE_PROJECT_NAME`
/// inside the files. Its stacks keep that value, because their volumes may be named after it.
pub(crate) fn load_project(
    sources: &Sources,
    name: Option<&str>,
    deployed: &[Service],
    notify: &dyn Fn(String),
) -> Result<Loaded> {
    if name.is_none() {
        return Ok(shoal_compose::load_with_notices(sources, None, notify)?);
    }

    let mut sources = sources.clone();
    sources.keeps_name_variable = uses_variable(deployed);
    let mut loaded = shoal_compose::load_with_notices(&sources, name, notify)?;
    let Some(other) = loaded.other_name() else {
        return Ok(loaded);
    };

    let source = if sources.keeps_name_variable {
        loaded.report.plan_notes.push(format!(
            "COMPOSE_PROJECT_NAME stays {other:?} in the files, as in this stack's earlier deployments, unlike in Compose"
        ));
        VARIABLE
    } else {
        "flag"
    };
    for service in loaded.project.services.0.values_mut() {
        service
            .deploy
            .labels
            .insert(NAME_SOURCE.to_owned(), source.to_owned());
    }
    Ok(loaded)
}

fn uses_variable(deployed: &[Service]) -> bool {
    let label = |key: &str| {
        deployed
            .iter()
            .find_map(|service| service.spec.labels.get(key))
    };
    match label(NAME_SOURCE) {
        Some(source) => source == VARIABLE,
        None => !deployed.is_empty() && label(options::COMPOSE).is_none(),
    }
}

/// Restores the words after a shell operator if the service already has that operator. Its
/// entrypoint may pass them to a shell.
pub(crate) fn keep_commands(
    desired: &mut Desired,
    existing: &Existing,
    stack: &Stack<'_>,
    report: &Report,
) {
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let old = existing.service(&spec.name);
        let Some(old) = old.and_then(|old| old.spec.task_template.container_spec.as_ref()) else {
            continue;
        };

        let name = spec.name.clone();
        let new = spec.container_mut();
        for (words, deployed) in [(&mut new.command, &old.command), (&mut new.args, &old.args)] {
            let candidates = report
                .rewritten_commands
                .iter()
                .filter(|(_, rewritten, whole)| {
                    let dropped = whole.iter().find(|word| !rewritten.contains(word));
                    *rewritten == *words && dropped.is_some_and(|word| deployed.contains(word))
                });
            // With `extends`, the command is written in another service. A later file wins.
            let found = candidates.max_by_key(|(key, _, whole)| {
                let is_own = stack.scope(key) == name;
                (is_own, !is_own && whole == deployed)
            });
            if let Some((_, _, whole)) = found {
                words.clone_from(whole);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::{desired, load, typed};

    #[test]
    fn a_deployed_service_keeps_the_words_after_an_operator() {
        let text = "services: {a: {image: x, command: wait && serve 2}, b: {image: x, command: wait && work}}";
        let (_root, mut loaded) = load(&[("compose.yaml", text)]);
        let mut desired = desired(&mut loaded);
        let task = json!({"ContainerSpec": {"Args": ["wait", "&&", "serve", "1"]}});
        let existing = Existing {
            services: typed(json!([{"Spec": {"Name": "s_a", "TaskTemplate": task}}])),
            ..Existing::default()
        };

        keep_commands(&mut desired, &existing, &Stack("s"), &loaded.report);
        let commands =
            [0, 1].map(|index| desired.services[index].spec.container_mut().args.join(" "));
        assert_eq!(commands, ["wait && serve 2", "wait"]);
    }

    #[test]
    fn only_a_stack_of_an_earlier_release_keeps_the_name_variable() {
        assert!(!uses_variable(&[]));
        for (labels, expected) in [
            (json!({}), true),
            (
                json!({options::COMPOSE: "true", NAME_SOURCE: VARIABLE}),
                true,
            ),
            (json!({options::COMPOSE: "true"}), false),
            (json!({NAME_SOURCE: "flag"}), false),
        ] {
            assert_eq!(
                uses_variable(&[typed(json!({"Spec": {"Labels": labels}}))]),
                expected
            );
        }
    }
}
