//! What a user may have meant by a command or a flag that there is not: one from elsewhere in the program, another program's word
//! for the same, or a slip of the fingers.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::{below, nearest};

/// Words as they are typed after `shoal`, and what does their job.
const COMMANDS: [(&str, &str); 21] = [
    ("ls", "ps"),
    ("list", "ps"),
    ("buildx", "build"),
    ("init", "swarm init"),
    ("join", "swarm join"),
    ("leave", "swarm leave"),
    ("scale", "service scale"),
    ("rollback", "service rollback"),
    ("deploy", "stack deploy"),
    ("up", "stack deploy"),
    ("down", "stack rm"),
    ("prune", "system prune"),
    ("node drain", "node update --availability drain NODE"),
    ("service restart", "service update --force SERVICE"),
    ("service start", "service scale SERVICE=1"),
    ("service stop", "service scale SERVICE=0"),
    ("service run", "service create"),
    ("service exec", "exec SERVICE"),
    ("stack logs", "service logs STACK_SERVICE"),
    ("stack create", "stack deploy"),
    ("stack update", "stack deploy"),
];

/// Flags of other commands, and those that stand for them where there are any.
const FLAGS: [(&str, &[&str]); 13] = [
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

/// A hint for `word` as a command below `group`, whose words are `path`; begins a line, or is empty.
pub(super) fn command(group: &Command, path: &str, word: &str) -> String {
    let typed = format!("{path} {word}");
    let typed = typed.strip_prefix("shoal ").unwrap_or(&typed);
    match typed {
        "compose" => {
            return "\nDeploy a Compose file with: shoal stack deploy -c FILE STACK\n\
                    Docker Compose works too, with DOCKER_HOST set to Shoal's socket"
                .to_owned();
        }
        "context" => {
            return "\nThere are no contexts: name the daemon with --host or in SHOAL_HOST"
                .to_owned();
        }
        "plugin" => return "\nThere are no plugins".to_owned(),
        _ => {}
    }
    let below = below(group);
    let mut names = below.iter().map(|sub| sub.get_name());
    let known = COMMANDS.iter().find(|(words, _)| *words == typed);
    let meant = match known {
        Some((_, meant)) => Some(*meant),
        None if matches!(word, "delete" | "del" | "destroy") => names.find(|name| *name == "rm"),
        None => nearest(word, names),
    };
    meant.map_or_else(String::new, |name| format!("\nDid you mean {name}?"))
}

/// The flag of `command` that does what the unknown flag `word` says. `words` are all that were typed.
pub(super) fn flag(command: &Command, word: &str, words: &[OsString]) -> Option<String> {
    let word = word.split('=').next().unwrap_or(word);
    let has = |name: &str| {
        command
            .get_arguments()
            .filter_map(Arg::get_long)
            .any(|long| long == name)
    };
    // `-name`, of which the parser tells the first letter alone.
    let typed = words
        .iter()
        .filter_map(|typed| typed.to_str()?.split('=').next());
    let one_dash = typed.filter(|typed| typed.starts_with(word) && !typed.starts_with("--"));
    let one_dash = one_dash.map(|typed| typed[1..].to_owned());
    let others = FLAGS.iter().filter(|(flag, _)| *flag == word);
    let others = others.flat_map(|(_, names)| names.iter().map(|name| (*name).to_owned()));
    // An update adds what a creation sets.
    let adding = word.strip_prefix("--").map(|name| format!("{name}-add"));
    let mut names = one_dash.chain(others).chain(adding);
    names.find(|name| has(name)).map(|name| format!("--{name}"))
}

#[cfg(test)]
mod tests {
    use super::super::{Refusal, parse};

    #[test]
    fn what_is_typed_elsewhere_leads_to_what_does_it_here() {
        for (line, meant) in [
            ("init", "swarm init"),
            ("node drain a", "node update --availability drain NODE"),
            ("volume delete a", "rm"),
            ("service create --restart always a", "--restart-condition"),
            ("service create -v a:/b a", "--mount"),
            ("service create -name a a", "--name"),
            ("service update --port 80 a", "--publish-add"),
            ("stack deploy -f a.yml a", "--compose-file"),
        ] {
            let words: Vec<_> = ["shoal"]
                .into_iter()
                .chain(line.split(' '))
                .map(Into::into)
                .collect();
            let Err(Refusal::Error(error)) = parse(&words) else {
                panic!("{line} was taken");
            };
            let hint = format!("\nDid you mean {meant}?\n");
            assert!(error.to_string().contains(&hint), "{line}: {error}");
        }
    }
}
