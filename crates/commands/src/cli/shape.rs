//! Adjusts clap's commands to match Docker: order, usage lines, defaults and flag syntax.

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::grammar::Cli;
use crate::{opts, service};

const LEAF_HELP: &str = "Usage:  {usage}\n\n{about}\n\n{all-args}{after-help}\n";

/// Adds the commands that the program provides beside the client's.
pub(crate) type Extension = fn(Command) -> Command;

/// Returns the complete command line.
pub fn command(extension: Extension) -> Command {
    shape(extension(Cli::command()), "shoal").term_width(80)
}

/// Applies Docker's conventions to the command at `path`: the last value of a repeated flag wins, and `--flag` may be
/// written `--flag=true`.
pub fn shape(command: Command, path: &str) -> Command {
    let is_group = command.has_subcommands();
    let names: Vec<String> = command
        .get_subcommands()
        .map(|sub| sub.get_name().to_owned())
        .collect();
    let command = with_help(command);
    let longs = command.get_arguments().filter_map(Arg::get_long);
    let mut longs: Vec<String> = longs.map(str::to_owned).collect();
    longs.sort_unstable();
    let mut command = command
        .args_override_self(true)
        .help_template(LEAF_HELP)
        .mut_args(|arg| {
            let long = arg.get_long().unwrap_or_default();
            let order = longs.partition_point(|other| other.as_str() < long);
            default_in_help(valued(arg)).display_order(order)
        });
    if path == "shoal service create" {
        command = command.mut_args(with_default);
    }
    if is_group && path != "shoal" {
        command = command
            .override_usage(format!("{path} COMMAND"))
            .subcommand_required(true)
            .arg_required_else_help(true)
            .disable_help_subcommand(true)
            .after_help(format!(
                "Run '{path} COMMAND --help' for more information on a command."
            ));
    }
    // Secrets and configs share their arguments, and therefore their usage text.
    let shared = ["secret", "config"]
        .iter()
        .find(|word| path.starts_with(&format!("shoal {word} ")));
    if let Some(word) = shared
        && command.get_name() != "create"
    {
        let name = word.to_uppercase();
        let about = command.get_about().map(ToString::to_string);
        let about = about.unwrap_or_default();
        command = command.about(about.replace("objects", &format!("{word}s")));
        command = match command.get_name() {
            "ls" => command.override_usage(format!("{path} [OPTIONS]")),
            "rm" => command.override_usage(format!("{path} {name} [{name}...]")),
            _ => command.override_usage(format!("{path} [OPTIONS] {name} [{name}...]")),
        };
    }
    // Shown like the top-level aliases of the same commands.
    if path.starts_with("shoal container ") {
        let usage = command.clone().render_usage().to_string();
        if !usage.contains(path) {
            let usage = usage.trim_start_matches("Usage:").trim();
            command = command.override_usage(usage.replace("shoal ", "shoal container "));
        }
    }
    for name in names {
        let path = format!("{path} {name}");
        command = command.mut_subcommand(name, |sub| shape(sub, &path).display_order(0));
    }
    command
}

/// Adds a `--help` that is sorted among the other flags.
fn with_help(command: Command) -> Command {
    if command
        .get_arguments()
        .any(|arg| arg.get_long() == Some("help"))
    {
        return command;
    }
    let help = Arg::new("help").short('h').long("help");
    command
        .disable_help_flag(true)
        .arg(help.action(ArgAction::Help).help("Print help"))
}

/// Formats a flag's default like the other help texts do.
fn default_in_help(arg: Arg) -> Arg {
    let ([default], Some(help), false) = (
        arg.get_default_values(),
        arg.get_help(),
        arg.is_hide_default_value_set(),
    ) else {
        return arg;
    };
    let default = default.to_string_lossy();
    let help = if default.parse::<i64>().is_ok() {
        format!("{help} (default {default})")
    } else {
        format!("{help} (default {default:?})")
    };
    arg.help(help).hide_default_value(true)
}

/// Adds a flag's default to its help text.
fn with_default(arg: Arg) -> Arg {
    let default = service::DEFAULTS
        .iter()
        .find(|(flag, _)| arg.get_long() == Some(*flag));
    let help = arg.get_help().map(ToString::to_string);
    match (default, help) {
        (Some((_, default)), Some(help)) => arg.help(format!("{help} (default {default})")),
        _ => arg,
    }
}

/// The subcommands in help order: groups first, each part sorted by name.
pub(crate) fn below(command: &Command) -> Vec<&Command> {
    let shown = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let mut shown: Vec<&Command> = shown.collect();
    shown.sort_by_key(|sub| (!sub.has_subcommands(), sub.get_name().to_owned()));
    shown
}

/// Whether a command's flags end at its first positional argument, because the rest is the container's command.
pub(crate) fn ends_flags(path: &str) -> bool {
    let path = path.replacen("shoal container ", "shoal ", 1);
    let commands = ["create", "exec", "run", "service create", "top"];
    commands
        .iter()
        .any(|command| path.strip_prefix("shoal ") == Some(command))
}

/// Whether the word after `flag` is its value.
pub(crate) fn takes_a_word(flag: &Arg) -> bool {
    let at_least = flag.get_num_args().map_or(1, |range| range.min_values());
    flag.get_action().takes_values() && at_least > 0
}

/// Lets `--flag` be written as `--flag[=true|false]`.
fn valued(arg: Arg) -> Arg {
    let is_bool = arg
        .get_value_names()
        .is_some_and(|names| names.iter().any(|name| name.as_str() == "bool"));
    if is_bool && arg.get_action().takes_values() {
        return arg.value_parser(opts::boolean);
    }
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        // The word after a flag is its value, whatever it looks like.
        let is_option = !arg.is_positional() && arg.get_action().takes_values();
        return if is_option {
            arg.allow_hyphen_values(true)
        } else {
            arg
        };
    }
    arg.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .hide_default_value(true)
        .hide_possible_values(true)
        .value_name("bool")
        .value_parser(opts::boolean)
}
