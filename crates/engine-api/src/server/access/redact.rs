//! Removes the values that often are credentials from responses, for the roles `discover` and `read`.

mod labels;

use std::borrow::Cow;

use super::auth::Caller;
use crate::wire;

/// Stands for a value that the caller may not see.
const HIDDEN: &str = "<hidden>";
/// In the error of a task, the output of its health check follows these texts.
const BEFORE_CHECK_OUTPUT: [&str; 2] = ["unhealthy container", "health check has not passed yet"];
/// In the error of a task that cannot start, the program's name follows this text.
const BEFORE_PROGRAM: &str = "exec: \"";
/// The attributes of a container's or an image's event that are not labels.
const ATTRIBUTES: [&str; 10] = [
    "execDuration",
    "execID",
    "exitCode",
    "height",
    "image",
    "name",
    "oldName",
    "path",
    "signal",
    "width",
];

/// Returns the labels as `caller` sees them. Filters must use these, or they would confirm a guess.
pub(crate) fn visible<'a>(caller: &Caller, all: &'a wire::Map) -> Cow<'a, wire::Map> {
    let mut shown = Cow::Borrowed(all);
    if !caller.sees_secrets() {
        labels(caller, shown.to_mut());
    }
    shown
}

pub(crate) fn labels(caller: &Caller, all: &mut wire::Map) {
    if !caller.sees_secrets() {
        // Only the discover socket has a restricted caller without a token.
        labels::hide(caller.token_name().is_none(), all);
    }
}

/// Removes what a text about a task quotes from its command or its health check.
pub(crate) fn error(caller: &Caller, text: &str) -> String {
    if caller.sees_secrets() {
        return text.to_owned();
    }
    let lines: Vec<&str> = text.lines().map(without_quotes).collect();
    lines.join("\n")
}

fn without_quotes(line: &str) -> &str {
    let outputs = BEFORE_CHECK_OUTPUT
        .iter()
        .filter_map(|text| Some(line.find(text)? + text.len()));
    // A name with spaces is a whole command line, which a user has passed as one word.
    let command = line.split_once(BEFORE_PROGRAM).and_then(|(before, rest)| {
        let first = rest.find([' ', '"'])?;
        rest[first..]
            .starts_with(' ')
            .then_some(before.len() + BEFORE_PROGRAM.len() + first)
    });
    &line[..outputs.chain(command).min().unwrap_or(line.len())]
}

pub(crate) fn service(caller: &Caller, mut service: wire::Service) -> wire::Service {
    for spec in service.previous_spec.iter_mut().chain([&mut service.spec]) {
        task_spec(caller, &mut spec.task_template);
        labels(caller, &mut spec.labels);
    }
    service
}

pub(crate) fn task(caller: &Caller, mut task: wire::Task) -> wire::Task {
    if caller.sees_secrets() {
        return task;
    }
    task_spec(caller, &mut task.spec);
    labels(caller, &mut task.labels);
    for attachment in &mut task.networks_attachments {
        labels(caller, &mut attachment.network.spec.labels);
    }
    task.status.err = error(caller, &task.status.err);
    task
}

pub(crate) fn event(caller: &Caller, mut event: wire::Event) -> wire::Event {
    if caller.sees_secrets() {
        return event;
    }

    // As in `exec_start: mysql -pSECRET`.
    if event.action.starts_with("exec_") {
        for text in [&mut event.action, &mut event.status] {
            text.truncate(text.find(':').unwrap_or(text.len()));
        }
    }

    let attributes = &mut event.actor.attributes;
    if event.kind == "container" || event.kind == "image" {
        let own = ATTRIBUTES.map(|key| attributes.remove_entry(key));
        labels(caller, attributes);
        attributes.extend(own.into_iter().flatten());
    } else if let Some(text) = attributes.get_mut("error") {
        *text = error(caller, text);
    }
    event
}

fn task_spec(caller: &Caller, spec: &mut wire::TaskSpec) {
    if caller.sees_secrets() {
        return;
    }
    if let Some(driver) = &mut spec.log_driver {
        driver.options.clear();
    }
    let Some(container) = &mut spec.container_spec else {
        return;
    };

    container.env.clear();
    words(&mut container.command);
    words(&mut container.args);
    container.healthcheck.iter_mut().for_each(health_check);
    labels(caller, &mut container.labels);
    let mounts = container.mounts.iter_mut();
    for options in mounts.filter_map(|mount| mount.volume_options.as_mut()) {
        labels(caller, &mut options.labels);
        if let Some(driver) = &mut options.driver_config {
            driver.options.clear();
        }
    }
}

/// The caller must not add the stored create request to the result.
pub(crate) fn container(caller: &Caller, container: &mut wire::ContainerInspect) {
    if caller.sees_secrets() {
        return;
    }
    config(caller, &mut container.config);
    HIDDEN.clone_into(&mut container.path);
    words(&mut container.args);
    container.host_config.log_config.config = None;
    labels(caller, &mut container.host_config.annotations);
    container.state.error = error(caller, &container.state.error);
    if let Some(health) = &mut container.state.health {
        health.log.clear();
    }
}

pub(crate) fn container_summary(caller: &Caller, container: &mut wire::ContainerSummary) {
    if !caller.sees_secrets() {
        HIDDEN.clone_into(&mut container.command);
        labels(caller, &mut container.labels);
        labels(caller, &mut container.host_config.annotations);
    }
}

/// Applies to the settings of a container or an image.
pub(crate) fn config(caller: &Caller, config: &mut wire::ImageConfig) {
    if caller.sees_secrets() {
        return;
    }
    config.env = None;
    let commands = [
        &mut config.cmd,
        &mut config.entrypoint,
        &mut config.on_build,
    ];
    commands.into_iter().flatten().for_each(words);
    config.healthcheck.iter_mut().for_each(health_check);
    if let Some(all) = &mut config.labels {
        labels(caller, all);
    }
}

pub(crate) fn network(caller: &Caller, mut network: wire::NetworkInspect) -> wire::NetworkInspect {
    if let Some(all) = &mut network.labels {
        labels(caller, all);
    }
    network
}

pub(crate) fn route(caller: &Caller, mut route: wire::Route) -> wire::Route {
    for reason in &mut route.reasons {
        *reason = error(caller, reason);
    }
    route
}

/// Leaves only the name of each program. With the options that these roles may pass to `ps`, the
/// command is the last column.
pub(crate) fn processes(caller: &Caller, mut list: wire::TopList) -> wire::TopList {
    if !caller.sees_secrets() {
        for command in list.processes.iter_mut().filter_map(|row| row.last_mut()) {
            command.truncate(command.find(' ').unwrap_or(command.len()));
        }
    }
    list
}

fn words(command: &mut Vec<String>) {
    if !command.is_empty() {
        *command = vec![HIDDEN.to_owned()];
    }
}

/// The first word is the kind of the check, such as `CMD-SHELL`.
fn health_check(check: &mut wire::HealthConfig) {
    if check.test.len() > 1 {
        check.test.splice(1.., [HIDDEN.to_owned()]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_cause_without_arguments_or_output() {
        for (line, expected) in [
            (
                "exit (1): dockerexec: unhealthy container: bad -a x",
                "exit (1): dockerexec: unhealthy container",
            ),
            ("exec: \"redis -a x\": not found", "exec: \"redis"),
            ("exec: \"redis\": not found", "exec: \"redis\": not found"),
            ("no suitable node", "no suitable node"),
        ] {
            assert_eq!(without_quotes(line), expected);
        }
    }
}
