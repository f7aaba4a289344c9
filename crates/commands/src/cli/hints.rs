//! Suggestions for an unknown command or flag. The user may mean one from another command group, use another program's name
//! for it, or have made a typo.

use std::{borrow::Cow, ffi::OsString};

use clap::{Arg, Command};

use super::shape::below;
use crate::spelling::nearest;

/// Unknown commands, as typed after `shoal`, and what to use instead.
const COMMANDS: &[(&str, &str)] = &[
    ("apply", "deploy"),
    ("get", "ps, or service ls"),
    ("ls", "ps"),
    ("list", "ps"),
    ("buildx", "build"),
    ("init", "swarm init"),
    ("join", "swarm join"),
    ("leave", "swarm leave"),
    ("scale", "project scale, or service scale"),
    ("rollback", "deploy --rollback, or service rollback"),
    ("up", "deploy"),
    ("dashboard", "web"),
    ("ui", "web"),
    ("down", "stack rm"),
    ("prune", "system prune"),
    ("node drain", "node update --availability drain NODE"),
    ("node cordon", "node update --availability pause NODE"),
    ("node uncordon", "node update --availability active NODE"),
    ("node label", "node update --label-add KEY=VALUE NODE"),
    ("node leave", "swarm leave"),
    ("node join", "swarm join"),
    ("cluster", "swarm"),
    ("swarm info", "info"),
    ("swarm ps", "node ls"),
    ("swarm start", "swarm init"),
    ("swarm stop", "swarm leave"),
    ("swarm rm", "swarm leave"),
    ("stack stop", "stack rm"),
    ("stack restart", "project -p STACK restart"),
    ("node logs", "service logs SERVICE"),
    ("image rename", "image tag"),
    ("builder rm", "builder prune"),
    ("shell", "exec -it CONTAINER sh"),
    ("rollout", "service update, or service rollback"),
    ("clean", "system prune"),
    ("system reset", "purge"),
    ("swarm ls", "node ls"),
    ("swarm status", "node ls"),
    ("stack inspect", "stack services"),
    ("service restart", "service update --force SERVICE"),
    ("service start", "service scale SERVICE=1"),
    ("service stop", "service scale SERVICE=0"),
    ("service exec", "exec SERVICE"),
    ("stack logs", "service logs STACK_SERVICE"),
    ("project up", "deploy"),
    ("project deploy", "deploy"),
    ("project rollback", "deploy --rollback"),
    ("stack create", "stack deploy"),
    ("stack update", "stack deploy"),
];

/// Commands, and their names in other programs.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("unpause", &["resume", "continue"]),
    ("connect", &["attach", "join"]),
    ("disconnect", &["detach", "leave"]),
    ("rollback", &["undo", "revert"]),
    ("prune", &["clean", "gc"]),
    ("service", &["svc", "deployment"]),
    ("image", &["img"]),
    ("rm", &["del", "delete", "destroy", "remove"]),
    ("inspect", &["describe", "get", "info", "show", "cat"]),
    ("create", &["add", "new"]),
    ("update", &["edit", "set"]),
    ("ps", &["status", "tasks"]),
];

/// Flags of other commands, and their equivalents, if any.
const FLAGS: &[(&str, &[&str])] = &[
    ("--remove-orphans", &["prune"]),
    ("--last", &["tail"]),
    ("--add-host", &["host", "host-add"]),
    ("--scale", &["replicas"]),
    ("-o", &["format"]),
    ("--output", &["format"]),
    ("-e", &["env-add"]),
    ("-l", &["label-add"]),
    ("-p", &["publish-add"]),
    ("--port", &["publish", "publish-add"]),
    ("--ports", &["publish", "publish-add"]),
    ("-v", &["mount", "mount-add"]),
    ("--volume", &["mount", "mount-add"]),
    ("--restart", &["restart-condition"]),
    ("--memory", &["limit-memory"]),
    ("-m", &["limit-memory"]),
    ("--cpus", &["limit-cpu"]),
    ("-f", &["compose-file"]),
    ("--file", &["compose-file"]),
];

/// Returns a hint line for the unknown subcommand `word` of `group` at `path`, or an empty string. `words` is the whole
/// command line.
pub(super) fn command(group: &Command, path: &str, word: &str, words: &[OsString]) -> String {
    let typed = format!("{path} {word}");
    let typed = typed.strip_prefix("shoal ").unwrap_or(&typed);
    match typed {
        "compose" => {
            return "\nDeploy a Compose file with: shoal deploy\n\
                    Then work with its services with: shoal project COMMAND\n\
                    Docker Compose works too, with DOCKER_HOST set to Shoal's socket"
                .to_owned();
        }
        "secret edit" | "config edit" => {
            return "\nTo change the content, use: shoal secret update, or shoal config update"
                .to_owned();
        }
        "docker" | "shoal" | "podman" => return format!("\nRemove the extra word {word}"),
        _ => {}
    }
    let next = words.iter().skip_while(|typed| *typed != word).nth(1);
    let next = next.and_then(|next| group.find_subcommand(next));
    // Swapped words: `ls service`, `service web ps`.
    let swapped = next.filter(|sub| {
        !sub.has_subcommands() && path != "shoal" || sub.find_subcommand(word).is_some()
    });
    let known = COMMANDS
        .iter()
        .find(|(words, _)| *words == typed)
        .map(|(_, meant)| {
            let leaves_group = path != "shoal" && !format!("shoal {meant}").starts_with(path);
            format!("{}{meant}", if leaves_group { "shoal " } else { "" })
        });
    let swapped = swapped.map(|sub| format!("{} {word}", sub.get_name()));
    let meant = if path == "shoal" {
        swapped.or(known).or_else(|| similar_command(group, word))
    } else {
        // Container commands are skipped, because they would do something other than what was meant.
        let at_top = || {
            let is_general =
                ["doctor", "events", "info", "login", "search", "version"].contains(&word);
            is_general.then(|| format!("shoal {word}"))
        };
        known
            .or_else(|| similar_command(group, word))
            .or(swapped)
            .or_else(at_top)
    };
    meant.map_or_else(String::new, |name| format!("\nDid you mean {name}?"))
}

/// Finds the subcommand of `group` for which `word` is a synonym, a part or a misspelling.
fn similar_command(group: &Command, word: &str) -> Option<String> {
    let below = below(group);
    let names = || below.iter().map(|sub| sub.get_name());
    let mut synonyms = SYNONYMS.iter().filter(|(_, others)| others.contains(&word));
    let shortened = || {
        let mut begun = names().filter(|name| word.len() > 2 && name.starts_with(word));
        begun.next().filter(|_| begun.next().is_none())
    };
    let same = synonyms.find_map(|(ours, _)| names().find(|name| name == ours));
    same.or_else(|| names().find(|name| name.split('-').any(|part| part == word)))
        .map(str::to_owned)
        .or_else(|| in_one_group(&below, word))
        .or_else(|| {
            shortened()
                .or_else(|| nearest(word, names()))
                .map(str::to_owned)
        })
}

/// `system df` for `df`.
fn in_one_group(commands: &[&Command], word: &str) -> Option<String> {
    let mut groups = commands
        .iter()
        .filter(|group| group.get_name() != "oci" && group.find_subcommand(word).is_some());
    let group = groups.next().filter(|_| groups.next().is_none())?;
    Some(format!("{} {word}", group.get_name()))
}

/// Returns an example line for commands whose arguments are often mistaken, or an empty string.
pub(super) fn arguments(path: &str, words: &[OsString]) -> String {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let is_apart =
        |pair: &&[Cow<'_, str>]| pair[0].starts_with('-') && ["true", "false"].contains(&&*pair[1]);
    if let Some([flag, value]) = words.windows(2).find(is_apart) {
        return format!("\nDid you mean {flag}={value}?");
    }
    match path {
        "shoal stack config" => "\nExample: shoal stack config --compose-file compose.yaml",
        "shoal build" | "shoal image build" => "\nExample: shoal build --tag NAME .",
        "shoal stack deploy" => "\nExample: shoal stack deploy --compose-file compose.yaml NAME",
        "shoal load" | "shoal image load" => "\nExample: shoal load --input FILE",
        "shoal daemon" => {
            "\nTo stop the daemon, run: systemctl stop shoal, or kill $(cat /run/shoal.pid)"
        }
        "shoal completion" => "\nExample: shoal completion bash",
        "shoal service update" => "\nExample: shoal service update --image IMAGE SERVICE",
        _ => "",
    }
    .to_owned()
}

/// Returns advice for a flag that has no equivalent in the command at `path`.
fn flag_advice(path: &str, word: &str) -> Option<&'static str> {
    let flag = word.split('=').next().unwrap_or(word);
    let command = path.replacen("shoal container ", "shoal ", 1);
    Some(match (command.strip_prefix("shoal ")?, flag) {
        ("run" | "create", "--replicas" | "--secret" | "--constraint" | "--mode") => {
            "This flag belongs to shoal service create"
        }
        ("project run", "-d" | "--detach") => {
            "A one-off command ends with its client: deploy a job for unattended work"
        }
        ("project run", "-P" | "--publish" | "--service-ports" | "--use-aliases") => {
            "A one-off command gets no traffic. To reach a service, use shoal project forward"
        }
        ("project run", "-v" | "--volume") => {
            "The command runs on a server: pass files through its input and output"
        }
        ("run" | "create" | "service create", "--image") => {
            "Give the image as an argument after the flags"
        }
        ("service create" | "service update", "--privileged") => {
            "Services cannot be privileged: use --cap-add NAME, or --cap-add ALL"
        }
        ("service update", "--mode" | "--name") => {
            "The name and mode of a service cannot change: remove it and create it again"
        }
        ("secret create" | "config create", "--from-file" | "--from-literal") => {
            "Give a file after the name, or - for standard input"
        }
        ("kill", _)
            if flag[1..].starts_with(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase()) =>
        {
            "Example: shoal kill --signal KILL CONTAINER"
        }
        ("stop" | "kill" | "rm", "-a" | "--all") => {
            "To select all containers, use: $(shoal ps --all --quiet)"
        }
        ("service update", "--host") => return None,
        (_, "--context") => "This flag goes before the command: shoal --context NAME COMMAND",
        (_, "-H" | "--host") => "This flag goes before the command: shoal --host ADDRESS COMMAND",
        ("stack deploy" | "stack rm", "--wait") => "Did you mean --detach=false?",
        ("stop", "-f" | "--force") => "Use shoal kill to stop a container immediately",
        (_, "--sort") => "The order is fixed: use --format and pipe the output to sort(1)",
        ("service create", "--global") => "Did you mean --mode global?",
        ("service update", "--restart") => {
            "--force restarts the service's tasks; --restart-condition sets when they restart automatically"
        }
        ("service rm" | "stack rm", "-f" | "--force") | ("events", "--follow") => {
            "Omit this flag: it is the default behavior"
        }
        ("cp", "-r" | "-R") => "Omit this flag: directories are always copied recursively",
        ("project restart", "-t" | "--timeout") => "Set stop_grace_period in the Compose file",
        ("project ps", "--filter") => "Did you mean --status?",
        ("service scale", "--replicas") => "Example: shoal service scale web=5",
        _ => return None,
    })
}

/// Returns a hint line for the unknown flag `word` of the command at `path`, or an empty string. `words` is the whole
/// command line.
pub(super) fn flag(command: &Command, path: &str, word: &str, words: &[OsString]) -> String {
    let asked = |flag| format!("Did you mean {flag}?");
    let hint = flag_advice(path, word)
        .map(str::to_owned)
        .or_else(|| same_flag(command, word, words).map(asked))
        .or_else(|| misspelt_flag(command, word).map(asked));
    hint.map_or_else(String::new, |hint| format!("\n{hint}"))
}

/// Finds a flag that is one or two typos away from `word`, or has the same beginning.
fn misspelt_flag(command: &Command, word: &str) -> Option<String> {
    let word = word.strip_prefix("--")?.split('=').next()?;
    let names = || command.get_arguments().filter_map(Arg::get_long);
    let begins = |name: &&str| {
        word.len().min(name.len()) > 2 && (name.starts_with(word) || word.starts_with(name))
    };
    let name = nearest(word, names()).or_else(|| {
        names()
            .filter(begins)
            .min_by_key(|name| name.len().abs_diff(word.len()))
    })?;
    Some(format!("--{name}"))
}

/// Finds the flag of `command` that is equivalent to `word`.
fn same_flag(command: &Command, word: &str, words: &[OsString]) -> Option<String> {
    let word = word.split('=').next().unwrap_or(word);
    let has = |name: &str| {
        command
            .get_arguments()
            .filter_map(Arg::get_long)
            .any(|long| long == name)
    };
    // For `-name`, the parser reports only the first letter.
    let typed = words
        .iter()
        .filter_map(|typed| typed.to_str()?.split('=').next());
    let one_dash = typed.filter(|typed| typed.starts_with(word) && !typed.starts_with("--"));
    let one_dash = one_dash.map(|typed| typed[1..].to_owned());
    let others = FLAGS.iter().filter(|(flag, _)| *flag == word);
    let others = others.flat_map(|(_, names)| names.iter().map(|name| (*name).to_owned()));
    // `--x` of a create command is `--x-add` of an update.
    let adding = word.strip_prefix("--").map(|name| format!("{name}-add"));
    let mut names = one_dash.chain(others).chain(adding);
    names.find(|name| has(name)).map(|name| format!("--{name}"))
}

#[cfg(test)]
mod tests {
    use super::super::{Refusal, parse};

    fn refusal(line: &str) -> String {
        let words = ["shoal"].into_iter().chain(line.split(' '));
        match parse(
            &words.map(Into::into).collect::<Vec<_>>(),
            std::convert::identity,
        ) {
            Err(Refusal::Error(error)) => error.to_string(),
            _ => String::new(),
        }
    }

    #[test]
    fn every_command_that_is_suggested_is_there() {
        for (_, meant) in super::COMMANDS {
            // `purge` is not a client command: the binary adds it.
            for line in meant.split(", or ").filter(|line| *line != "purge") {
                let said = refusal(line);
                assert!(!said.contains("unknown"), "{line}: {said}");
            }
        }
    }

    #[test]
    fn nothing_is_suggested_that_does_something_else() {
        for line in [
            "volume rename a b",
            "secret export a",
            "node stop a",
            "service kill a",
            "swarm leave -y",
            "service create --rm a",
        ] {
            let said = refusal(line);
            assert!(
                said.contains("unknown") && !said.contains("Did you mean"),
                "{said}"
            );
        }
    }

    #[test]
    fn wrong_guesses_get_an_example() {
        for (line, expected) in [
            ("container run --replicas=2 a", "shoal service create"),
            ("service update --mode global a", "create it again"),
            ("service update web shoal/hello", "--image IMAGE"),
            ("docker ps", "Remove the extra word docker"),
            ("kill -9 a", "--signal"),
            ("build", "--tag NAME ."),
        ] {
            let said = refusal(line);
            assert!(said.contains(expected), "{line}: {said}");
        }
    }

    #[test]
    fn what_is_typed_elsewhere_leads_to_what_does_it_here() {
        for (line, meant) in [
            ("init", "swarm init"),
            ("rollback", "deploy --rollback, or service rollback"),
            ("node drain a", "node update --availability drain NODE"),
            ("volume delete a", "rm"),
            ("remove a", "rm"),
            ("service describe a", "inspect"),
            ("df", "system df"),
            ("PS", "ps"),
            ("sp", "ps"),
            ("service update --host db:10.0.0.5 a", "--host-add"),
            ("run --environment A=1 a", "--env"),
            ("service create --global a", "--mode global"),
            ("stack deploy --detach false -c f a", "--detach=false"),
            ("vol ls", "volume"),
            ("resume a", "unpause"),
            ("ls service", "service ls"),
            ("service web ps", "ps web"),
            ("service exec web sh", "shoal exec SERVICE"),
            ("system version", "shoal version"),
            ("promote a", "node promote"),
            ("swarm token worker", "join-token"),
            ("service create --restart always a", "--restart-condition"),
            ("service create -v a:/b a", "--mount"),
            ("service create -name a a", "--name"),
            ("service update --port 80 a", "--publish-add"),
            ("stack deploy -f a.yml a", "--compose-file"),
        ] {
            let error = refusal(line);
            let hint = format!("\nDid you mean {meant}?\n");
            assert!(error.contains(&hint), "{line}: {error}");
        }
    }
}
