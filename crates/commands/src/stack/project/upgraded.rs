//! Keeps the meaning that release 0.3.0 gave to the files of a stack that it deployed.

use crate::stack::{compose::Report, convert::Stack, desired::Desired, plan::Existing};

/// Restores the words after a shell operator if the service already has that operator. Its
/// entrypoint may pass them to a shell.
pub(super) fn keep_commands(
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
    use crate::{
        json::typed,
        stack::project::tests::{desired, load},
    };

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
}
