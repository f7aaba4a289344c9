//! Determines the completions for a position on the command line. The caller looks up object names.

use clap::{Arg, ArgAction, Command};

use crate::{
    cli::{ends_flags, takes_a_word, value_name},
    names::Kind,
    project::selection::Flags,
};

/// The completions for one position on the command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Completions {
    /// Literal words, each with a description.
    pub(super) candidates: Vec<(String, String)>,
    /// The kind of object whose names are also completions.
    pub(super) names: Option<Kind>,
    pub(super) takes_files: bool,
    /// The part of the current word that precedes each candidate, such as `--flag=`.
    pub(super) prefix: String,
    /// The text to append to each name, such as `=` in `service scale NAME=`.
    pub(super) suffix: &'static str,
    /// The value of `--host`, if it was given.
    pub(super) host: Option<String>,
    /// The value of `--context`, if it was given.
    pub(super) context: Option<String>,
    /// The flags that select the project of `shoal project`.
    pub(super) project: Option<Flags>,
}

/// Returns the completions for the unfinished word `current`, which follows the words `before`.
pub(super) fn complete(root: &Command, before: &[String], current: &str) -> Completions {
    let mut command = root;
    let mut path = "shoal".to_owned();
    let mut awaiting: Option<&Arg> = None;
    let mut positionals = 0;
    let mut only_positionals = false;
    let mut found = Completions::default();
    for word in before {
        if let Some(flag) = awaiting.take() {
            if let Some(project) = &mut found.project {
                project.set(flag.get_id().as_str(), word.clone());
            }
            if flag.get_long() == Some("host") {
                found.host = Some(word.clone());
            } else if flag.get_long() == Some("context") {
                found.context = Some(word.clone());
            }
        } else if only_positionals || !word.starts_with('-') || word == "-" {
            match command.find_subcommand(word) {
                Some(sub) if positionals == 0 && !only_positionals => {
                    command = sub;
                    path = format!("{path} {}", sub.get_name());
                    if path == "shoal project" {
                        found.project = Some(Flags::default());
                    }
                }
                _ => positionals += 1,
            }
            only_positionals |= positionals > 0 && ends_flags(&path);
        } else if word == "--" {
            only_positionals = true;
        } else if let Some((name, value)) = word.split_once('=') {
            if let (Some(project), Some(flag)) = (&mut found.project, flag(command, name)) {
                project.set(flag.get_id().as_str(), value.to_owned());
            }
            if name == "--host" {
                found.host = Some(value.to_owned());
            } else if name == "--context" {
                found.context = Some(value.to_owned());
            }
        } else {
            awaiting = flag(command, word).filter(|flag| takes_a_word(flag));
        }
    }
    if let Some(flag) = awaiting {
        value_of(flag, command, &path, &mut found);
    } else if let Some((name, _)) = current
        .split_once('=')
        .filter(|(name, _)| name.starts_with("--") && !only_positionals)
    {
        if let Some(flag) = flag(command, name) {
            found.prefix = format!("{name}=");
            value_of(flag, command, &path, &mut found);
        }
    } else if current.starts_with('-') && !only_positionals {
        let flags = command.get_arguments().filter(|arg| !arg.is_hide_set());
        found.candidates = flags
            .filter_map(|flag| Some((format!("--{}", flag.get_long()?), about(flag.get_help()))))
            .collect();
    } else if command.has_subcommands() && positionals == 0 {
        found.candidates = command
            .get_subcommands()
            .filter(|sub| !sub.is_hide_set())
            .map(|sub| (sub.get_name().to_owned(), about(sub.get_about())))
            .collect();
    } else {
        positional(command, &path, positionals, &mut found);
    }
    found
}

/// Finds the flag for `--name`, or for the last letter of `-abc`.
fn flag<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let letter = word.chars().last();
    let long = word.strip_prefix("--");
    command.get_arguments().find(|arg| match long {
        Some(name) => arg.get_long() == Some(name),
        None => arg.get_short().is_some() && arg.get_short() == letter,
    })
}

fn about(text: Option<&clap::builder::StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

/// Returns candidates without descriptions.
fn words(words: &[&str]) -> Vec<(String, String)> {
    let plain = |word: &&str| ((*word).to_owned(), String::new());
    words.iter().map(plain).collect()
}

fn possible_values(arg: &Arg) -> Vec<(String, String)> {
    let values = arg.get_possible_values().into_iter();
    values
        .map(|value| (value.get_name().to_owned(), about(value.get_help())))
        .collect()
}

/// Adds the completions for the value of `flag`.
fn value_of(flag: &Arg, command: &Command, path: &str, found: &mut Completions) {
    found.candidates = possible_values(flag);
    if !found.candidates.is_empty() {
        return;
    }
    if value_name(flag) == "bool" {
        found.candidates = words(&["true", "false"]);
        return;
    }
    let is_of_service = command
        .get_arguments()
        .any(|arg| arg.get_long() == Some("replicas"));
    match flag.get_long().unwrap_or_default() {
        "network" | "network-add" | "network-rm" => found.names = Some(Kind::Network),
        "secret" | "secret-add" | "secret-rm" => found.names = Some(Kind::Secret),
        "config" | "config-add" | "config-rm" if is_of_service => found.names = Some(Kind::Config),
        "image" => found.names = Some(Kind::Image),
        "link" | "volumes-from" => found.names = Some(Kind::Container),
        "mode" if is_of_service => {
            found.candidates = words(&["replicated", "global", "replicated-job", "global-job"]);
        }
        "restart" => {
            found.candidates = words(&["no", "on-failure", "always", "unless-stopped"]);
        }
        "pull" => found.candidates = words(&["always", "missing", "never"]),
        "availability" => found.candidates = words(&["active", "pause", "drain"]),
        "role" => found.candidates = words(&["worker", "manager"]),
        "filter" => {
            found.candidates = words(filters(path));
            found.suffix = "=";
        }
        "type" if path == "shoal inspect" => found.candidates = words(&crate::inspect::KINDS),
        _ => {
            let numbers = ["bytes", "decimal", "duration", "float", "int", "uint"];
            found.takes_files = !numbers.contains(&value_name(flag));
        }
    }
}

/// The filter keys of a list command.
fn filters(path: &str) -> &'static [&'static str] {
    match path {
        "shoal ps" | "shoal container ls" => &[
            "ancestor", "before", "exited", "expose", "health", "id", "label", "name", "network",
            "publish", "since", "status", "volume",
        ],
        "shoal images" | "shoal image ls" => &["before", "dangling", "label", "reference", "since"],
        "shoal network ls" => &["dangling", "driver", "id", "label", "name", "scope", "type"],
        "shoal plugin ls" => &["capability", "enabled"],
        "shoal volume ls" => &["dangling", "driver", "label", "name"],
        "shoal node ls" => &["id", "label", "membership", "name", "node.label", "role"],
        "shoal route ls" => &["host", "service", "stack"],
        "shoal service ls" => &["id", "label", "mode", "name"],
        "shoal service ps" | "shoal node ps" | "shoal stack ps" => {
            &["desired-state", "id", "label", "name", "node"]
        }
        "shoal stack services" | "shoal secret ls" | "shoal config ls" => &["id", "label", "name"],
        "shoal events" | "shoal system events" => &[
            "config",
            "container",
            "event",
            "image",
            "label",
            "network",
            "node",
            "scope",
            "secret",
            "service",
            "type",
            "volume",
        ],
        path if path.ends_with(" prune") => &["label", "until"],
        _ => &[],
    }
}

/// Adds the completions for the positional argument number `at`.
fn positional(command: &Command, path: &str, at: usize, found: &mut Completions) {
    let mut positionals = command.get_positionals();
    let last = command.get_positionals().last();
    let Some(arg) = positionals
        .nth(at)
        .or_else(|| last.filter(|last| matches!(last.get_action(), ArgAction::Append)))
    else {
        return;
    };
    let name = value_name(arg);
    found.candidates = possible_values(arg);
    if !found.candidates.is_empty() {
        return;
    }
    if name == "worker|manager" {
        found.candidates = words(&["worker", "manager"]);
        return;
    }
    let creates = command.get_name() == "create";
    // The remaining arguments belong to the container's command.
    if ends_flags(path) && at > 0 {
        found.takes_files = true;
        return;
    }
    if name.contains("file") {
        found.takes_files = true;
    }
    // A local path, or `CONTAINER:PATH`.
    if matches!(name, "SOURCE" | "DESTINATION") {
        found.takes_files = true;
        found.names = Some(Kind::Container);
        found.suffix = ":";
        return;
    }
    // A new name cannot be completed.
    if creates && !ends_flags(path) {
        return;
    }
    found.names = match name.split(['|', '=', '[', ':']).next().unwrap_or_default() {
        "CONFIG" => Some(Kind::Config),
        "CONTAINER" => Some(Kind::Container),
        "IMAGE" | "SOURCE_IMAGE" | "REPOSITORY" => Some(Kind::Image),
        "NETWORK" => Some(Kind::Network),
        "NODE" => Some(Kind::Node),
        "SECRET" => Some(Kind::Secret),
        "SERVICE" => Some(Kind::Service),
        "STACK" => Some(Kind::Stack),
        "VOLUME" => Some(Kind::Volume),
        "NAME" if name.contains("ID") => Some(Kind::Any),
        _ => None,
    };
    if name.starts_with("SERVICE=") {
        found.suffix = "=";
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    /// Returns the completions at the end of `line`.
    fn at(line: &str) -> Completions {
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let current = words.pop().unwrap_or_default();
        complete(&cli::command(std::convert::identity), &words, &current)
    }

    fn offers(line: &str, word: &str) -> bool {
        at(line).candidates.iter().any(|(name, _)| name == word)
    }

    #[test]
    fn commands_and_flags_come_from_the_command_line_itself() {
        assert!(offers("", "service"));
        assert!(offers("serv", "service"));
        assert!(offers("service ", "create"));
        assert!(offers("service create --rep", "--replicas"));
        assert!(offers("-H unix:///a service up", "update"));
        assert!(offers("completion ", "bash"));
        assert!(offers("service create --mode ", "replicated-job"));
        assert!(!offers("", "__complete"));
        assert!(offers("node update --availability ", "drain"));
        assert!(offers("swarm join-token ", "worker"));
        assert!(offers("ps --filter ", "status"));
        assert!(offers("inspect --type ", "volume"));
        assert!(offers("service create --read-only=", "true"));
        for line in ["node update --availability ", "ps --filter ", "run --cpus "] {
            assert!(!at(line).takes_files, "{line}");
        }
    }

    #[test]
    fn names_fit_where_a_command_wants_them() {
        let names = |line| at(line).names;
        assert_eq!(names("service ps "), Some(Kind::Service));
        assert_eq!(names("service ps web "), Some(Kind::Service));
        assert_eq!(names("service rm --x web d"), Some(Kind::Service));
        assert_eq!(names("node update --availability drain "), Some(Kind::Node));
        assert_eq!(names("network rm "), Some(Kind::Network));
        assert_eq!(names("secret rm "), Some(Kind::Secret));
        assert_eq!(names("config inspect a "), Some(Kind::Config));
        assert_eq!(names("volume inspect "), Some(Kind::Volume));
        assert_eq!(names("logs "), Some(Kind::Container));
        assert_eq!(names("exec -it "), Some(Kind::Container));
        assert_eq!(names("stop a "), Some(Kind::Container));
        assert_eq!(names("container rm "), Some(Kind::Container));
        assert_eq!(names("run --rm -p 80:80 "), Some(Kind::Image));
        assert_eq!(names("run --volumes-from "), Some(Kind::Container));
        assert_eq!(names("rmi busy"), Some(Kind::Image));
        assert_eq!(names("stack rm "), Some(Kind::Stack));
        assert_eq!(names("service create --network "), Some(Kind::Network));
        assert_eq!(names("service create "), Some(Kind::Image));
        // A new name cannot be completed.
        assert_eq!(names("network create "), None);
    }

    #[test]
    fn the_value_of_a_flag_may_follow_its_sign() {
        let found = at("service create --network=");
        assert_eq!(
            (found.names, found.prefix.as_str()),
            (Some(Kind::Network), "--network=")
        );
        assert_eq!(at("service scale ").suffix, "=");
        assert_eq!(at("cp a:/b ").suffix, ":");
    }

    #[test]
    fn words_of_a_container_are_its_own() {
        for line in [
            "service create --name a busybox ls -",
            "run -it busybox ls -",
            "exec a -",
        ] {
            let found = at(line);
            assert!(found.takes_files && found.candidates.is_empty(), "{line}");
        }
    }

    #[test]
    fn the_daemon_is_the_one_that_the_line_names() {
        assert_eq!(
            at("-H unix:///a service ps ").host.as_deref(),
            Some("unix:///a")
        );
        assert_eq!(
            at("--host=unix:///a service ps ").host.as_deref(),
            Some("unix:///a")
        );
    }
}
