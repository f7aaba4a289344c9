//! Finds the services whose unchanged files now mean something else.
//!
//! `stack deploy` and earlier releases read some parts of a file differently from Compose. A
//! deployment always uses Compose's meaning, and asks once where that changes a running service.

use shoal_api_types::wire::ServiceSpec;
use shoal_types::labels::{NAME_FROM_FLAG, NAME_SOURCE_LABEL};

use crate::model::{
    hazard::{Hazard, Kind},
    spec::is_compose,
};

pub(super) fn changed(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Hazard> {
    let name = &new.name;
    let mut found = Vec::new();
    if uses_name_variable(old) && name_source(new) == Some(NAME_FROM_FLAG) {
        found.push((
            "COMPOSE_PROJECT_NAME".to_owned(),
            "was deployed with the COMPOSE_PROJECT_NAME of the environment, and would now get the \
             project's name. To keep the value, write it into the files, and unset that variable",
        ));
    }
    if loses_shell_words(old, new) {
        found.push((
            format!("{name}:command"),
            "would lose the end of its command, because Compose ends it at the first shell \
             operator. To keep it, write the command as a list",
        ));
    }

    let hazard = |(subject, text): (String, _)| {
        Hazard::new(Kind::Setting, &subject, name, &format!("{name} {text}"))
    };
    found.into_iter().map(hazard).collect()
}

fn name_source(spec: &ServiceSpec) -> Option<&str> {
    spec.labels.get(NAME_SOURCE_LABEL).map(String::as_str)
}

/// Returns whether the files of `spec` have got the variable's value, and not that of the flag.
fn uses_name_variable(spec: &ServiceSpec) -> bool {
    name_source(spec).map_or_else(|| !is_compose(spec), |source| source != NAME_FROM_FLAG)
}

/// The service's entrypoint may pass those words to a shell.
fn loses_shell_words(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let containers = [old, new].map(|spec| spec.task_template.container_spec.as_ref());
    let [Some(old), Some(new)] = containers else {
        return false;
    };
    let is_cut = |old: &[String], new: &[String]| {
        let next = old.strip_prefix(new).and_then(<[_]>::first);
        !new.is_empty() && next.is_some_and(|word| word.starts_with([';', '&', '|', '<', '>']))
    };
    is_cut(&old.command, &new.command) || is_cut(&old.args, &new.args)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::typed;

    fn ids(old: (Value, &str), new: (Value, &str)) -> Vec<String> {
        let spec = |(labels, command): (Value, &str)| {
            let words: Vec<_> = command.split(' ').collect();
            let task = json!({"ContainerSpec": {"Args": words}});
            typed(json!({"Name": "s_web", "Labels": labels, "TaskTemplate": task}))
        };
        let found = changed(&spec(old), &spec(new));
        found.into_iter().map(|hazard| hazard.id).collect()
    }

    #[test]
    fn a_command_that_would_end_earlier_is_a_hazard() {
        for (old, new, count) in [
            ("migrate && serve", "migrate", 1),
            ("serve --debug", "serve", 0),
            ("migrate && serve", "migrate && serve", 0),
        ] {
            let found = ids((json!({}), old), (json!({}), new));
            assert_eq!(found, vec!["setting:s_web:command"; count], "{old}");
        }
    }

    #[test]
    fn another_value_of_the_name_variable_is_a_hazard_once() {
        let labels = |source: &str| json!({"shoal.compose": "true", NAME_SOURCE_LABEL: source});
        for (old, new, count) in [
            (json!({}), labels("flag"), 1),
            (labels("variable"), labels("flag"), 1),
            (labels("flag"), labels("flag"), 0),
            (json!({"shoal.compose": "true"}), labels("flag"), 0),
            (json!({}), json!({"shoal.compose": "true"}), 0),
        ] {
            assert_eq!(
                ids((old, "a"), (new, "a")),
                vec!["setting:COMPOSE_PROJECT_NAME"; count]
            );
        }
    }
}
