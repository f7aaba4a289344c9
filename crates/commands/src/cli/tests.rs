//! Tests which command lines are accepted, and the errors for the others.

use std::ffi::OsString;

use super::{Cli, Refusal, TopCommand};
use crate::service::ServiceCommand;

fn words(line: &str) -> Vec<OsString> {
    std::iter::once("shoal")
        .chain(line.split_whitespace())
        .map(OsString::from)
        .collect()
}

fn parse(words: &[OsString]) -> Result<Cli, Refusal> {
    let matches = super::parse(words, std::convert::identity)?;
    Ok(crate::typed(&matches).expect("the matches fit their own grammar"))
}

fn refusal(line: &str) -> (String, bool) {
    match parse(&words(line)) {
        Err(Refusal::Error(error)) => (
            error.to_string(),
            crate::error::status_of(&error) == crate::error::USAGE,
        ),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn wrong_words_are_refused_in_docker_s_way() {
    let (message, usage) = refusal("service create --publish x:y alpine");
    assert_eq!(
        message,
        "invalid argument \"x:y\" for \"-p, --publish\" flag: invalid containerPort: y\n\nUsage:  shoal service create [OPTIONS] IMAGE [COMMAND] [ARG...]\n\nRun 'shoal service create --help' for more information"
    );
    assert!(usage);
    let first = |line: &str| refusal(line).0.lines().next().unwrap_or("").to_owned();
    assert_eq!(
        first("service create"),
        "shoal: 'shoal service create' requires at least 1 argument"
    );
    assert_eq!(first("service create --foo alpine"), "unknown flag: --foo");
    assert_eq!(
        first("service frob"),
        "shoal: unknown command: shoal service frob"
    );
    assert_eq!(first("frob"), "shoal: unknown command: shoal frob");
    let second = |line: &str| refusal(line).0.lines().nth(1).unwrap_or("").to_owned();
    assert_eq!(second("servce ls"), "Did you mean service?");
    assert_eq!(second("list"), "Did you mean ps?");
    assert_eq!(second("buildx build ."), "Did you mean build?");
    assert!(second("compose up").contains("shoal deploy"));
    assert_eq!(second("frobnicate"), "");
    assert_eq!(
        second("service update --env A=1 u"),
        "Did you mean --env-add?"
    );
    assert_eq!(
        second("service update -p 80 u"),
        "Did you mean --publish-add?"
    );
    assert_eq!(
        second("service create --replica 3 a"),
        "Did you mean --replicas?"
    );
    assert_eq!(
        first("exec web"),
        "shoal: 'shoal exec' requires at least 2 arguments"
    );
    assert_eq!(
        refusal("container run --frob a").0.lines().nth(2),
        Some("Usage:  shoal container run [OPTIONS] IMAGE [COMMAND] [ARG...]")
    );
    assert_eq!(
        first("service ls extra"),
        "shoal: 'shoal service ls' accepts no arguments"
    );
    assert_eq!(
        first("service inspect"),
        "shoal: 'shoal service inspect' requires at least 1 argument"
    );
    assert_eq!(
        first("swarm join-token"),
        "shoal: 'shoal swarm join-token' requires 1 argument"
    );
    assert_eq!(
        first("network create"),
        "shoal: 'shoal network create' requires 1 argument"
    );
    assert_eq!(
        first("token create a"),
        "shoal: 'shoal token create' requires the --role flag"
    );
    assert_eq!(first("tag a"), "shoal: 'shoal tag' requires 2 arguments");
    assert_eq!(
        first("service create --replicas -1 a"),
        "invalid argument \"-1\" for \"--replicas\" flag: must be a non-negative integer"
    );
    assert_eq!(
        first("service create --limit-cpu x a"),
        "invalid argument \"x\" for \"--limit-cpu\" flag: failed to parse x as a rational number: must be a number, such as 0.5"
    );
    assert_eq!(
        first("service create --health-interval -1s a"),
        "invalid argument \"-1s\" for \"--health-interval\" flag: duration cannot be negative"
    );
    assert_eq!(
        first("service ls -f foo"),
        "invalid argument \"foo\" for \"-f, --filter\" flag: bad format of filter (expected name=value)"
    );
    assert_eq!(
        first("service create --restart-condition never a"),
        "invalid argument \"never\" for \"--restart-condition\" flag: must be one of none, on-failure, any"
    );
    assert_eq!(
        first("completion tcsh"),
        "invalid SHELL \"tcsh\": must be one of bash, elvish, fish, powershell, zsh"
    );
    assert_eq!(first("service ls -z"), "unknown shorthand flag: 'z' in -z");
}

#[test]
fn help_says_what_is_meant() {
    let help = |line: &str| match parse(&words(line)) {
        Err(Refusal::Shown(text)) => text.split_whitespace().collect::<Vec<_>>().join(" "),
        other => panic!("{line}: {other:?}"),
    };
    assert!(
        help("service create --help")
            .contains("simultaneously (0 to update all at once) (default 1)")
    );
    assert!(!help("service update --help").contains("(default 1)"));
    assert!(help("secret --help").contains("List secrets"));
    assert!(help("config rm --help").contains("Remove one or more configs"));
}

#[test]
fn help_is_a_command_too() {
    for (line, usage) in [
        ("help", "shoal [OPTIONS] COMMAND"),
        ("help run", "shoal run [OPTIONS] IMAGE"),
        ("help run busybox", "shoal run [OPTIONS] IMAGE"),
        ("service help", "shoal service COMMAND"),
        ("service help create", "shoal service create [OPTIONS]"),
    ] {
        match parse(&words(line)) {
            Err(Refusal::Shown(text)) => assert!(text.contains(usage), "{line}: {text}"),
            other => panic!("{line}: {other:?}"),
        }
    }
    assert!(parse(&words("run busybox help")).is_ok());
}

#[test]
fn booleans_are_written_as_in_go() {
    for value in ["1", "t", "T", "true", "0", "f", "F", "False"] {
        let line = format!("run --init={value} --sig-proxy={value} --rm={value} a");
        assert!(parse(&words(&line)).is_ok(), "{line}");
        let line = format!("service create --read-only={value} --tty={value} a");
        assert!(parse(&words(&line)).is_ok(), "{line}");
    }
}

#[test]
fn words_after_the_image_are_the_container_s() {
    let cli = parse(&words(
        "service create --name a -t=false alpine ls -la --name b",
    ))
    .unwrap();
    let TopCommand::Service(ServiceCommand::Create(args)) = cli.command else {
        panic!("another command");
    };
    assert_eq!(args.words, ["alpine", "ls", "-la", "--name", "b"]);
    assert_eq!(args.name.as_deref(), Some("a"));
    assert_eq!(args.common.tty, Some(false));
}

#[test]
fn flags_repeat_and_take_their_last_value() {
    let cli = parse(&words(
        "service create --name a --name b -d --detach=false -l x=1 -l y=2 -e A=1 -e B=2 alpine",
    ))
    .unwrap();
    let TopCommand::Service(ServiceCommand::Create(args)) = cli.command else {
        panic!("another command");
    };
    assert_eq!(args.name.as_deref(), Some("b"));
    assert!(!args.common.wait.detach);
    assert_eq!((args.label.len(), args.env.len()), (2, 2));
}

#[test]
fn a_flag_is_not_taken_as_an_optional_value() {
    for line in ["deploy --rollback --yes", "deploy --rollback 3 -y"] {
        assert!(parse(&words(line)).is_ok(), "{line}");
    }
}

#[test]
fn usage_lines_are_generated_from_the_arguments() {
    let root = super::command(std::convert::identity);
    for (path, arguments) in [
        ("tag", "SOURCE_IMAGE[:TAG] TARGET_IMAGE[:TAG]"),
        ("logout", "[SERVER]"),
        ("stats", "[OPTIONS] [CONTAINER...]"),
        ("container stop", "[OPTIONS] CONTAINER [CONTAINER...]"),
        ("container top", "[CONTAINER [ps OPTIONS]]"),
        ("image build", "[OPTIONS] PATH | URL | -"),
        ("secret rm", "SECRET [SECRET...]"),
        ("config create", "[OPTIONS] CONFIG file|-"),
        ("swarm", "COMMAND"),
    ] {
        let command = path
            .split(' ')
            .fold(&root, |group, name| group.find_subcommand(name).unwrap());
        assert_eq!(super::usage(command), format!("shoal {path} {arguments}"));
    }
}

#[test]
fn previews_and_confirmations_have_the_same_flags_in_every_command() {
    let root = super::shape::command(std::convert::identity);
    let (mut commands, mut previews) = (vec![&root], 0);
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands());
        let usage = super::shape::usage(command);
        let id = |flag| super::shape::find_flag(command, flag).map(clap::Arg::get_id);

        assert_eq!(id("--plan"), id("--dry-run"), "{usage}");
        previews += usize::from(id("--plan").is_some());

        let mut helps = command.get_arguments().filter_map(clap::Arg::get_help);
        let asks = helps.any(|help| help.to_string().contains("confirmation"));
        assert_eq!(id("--yes").is_some(), asks, "{usage}");
    }
    assert!(previews >= 7);
}
