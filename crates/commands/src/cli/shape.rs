//! Adjusts clap's commands to match Docker: order, usage lines, defaults and flag syntax.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::{
    grammar::Cli,
    groups::{WIDTH, with_groups},
};
use crate::{opts, project, service};

const LEAF_HELP: &str = "Usage:  {usage}\n\n{about}\n\n{all-args}{after-help}\n";

/// Adds the commands that the program provides beside the client's.
pub(crate) type Extension = fn(Command) -> Command;

/// Returns the complete command line.
pub fn command(extension: Extension) -> Command {
    with_groups(shape(extension(Cli::command()), "shoal")).term_width(WIDTH)
}

/// Returns a command line that can parse `words`, but not print help. Adjusting all the other
/// commands would take longer than the parsing.
pub(super) fn command_for(extension: Extension, words: &[OsString]) -> Command {
    let is_named = |sub: &Command| {
        let mut names = sub.get_all_aliases().chain([sub.get_name()]);
        names.any(|name| words.iter().any(|word| word == name))
    };
    shape_selected(extension(Cli::command()), "shoal", &is_named)
}

/// Applies Docker's conventions to the command at `path`: the last value of a repeated flag wins, and `--flag` may be
/// written `--flag=true`.
pub fn shape(command: Command, path: &str) -> Command {
    shape_selected(command, path, &|_| true)
}

fn shape_selected(command: Command, path: &str, is_selected: &dyn Fn(&Command) -> bool) -> Command {
    let is_group = command.has_subcommands();
    let names: Vec<String> = command
        .get_subcommands()
        .filter(|sub| is_selected(sub))
        .map(|sub| sub.get_name().to_owned())
        .collect();
    let command = if path.starts_with("shoal project") {
        project::selection::with_flags(command)
    } else {
        command
    };
    let command = with_help(with_usage(with_object_kind(command, path), path));
    let longs = command.get_arguments().filter_map(Arg::get_long);
    let mut longs: Vec<String> = longs.map(str::to_owned).collect();
    longs.sort_unstable();
    let mut command = command
        .args_override_self(true)
        .help_template(LEAF_HELP)
        .mut_args(|arg| {
            let long = arg.get_long().unwrap_or_default();
            let order = longs.partition_point(|other| other.as_str() < long);
            // The usage line already shows the positional arguments.
            let is_hidden = arg.is_hide_set() || arg.is_positional();
            default_in_help(with_go_syntax(arg))
                .display_order(order)
                .hide(is_hidden)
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
    for name in names {
        let path = format!("{path} {name}");
        command = command.mut_subcommand(name, |sub| {
            shape_selected(sub, &path, is_selected).display_order(0)
        });
    }
    command
}

/// Secrets and configs share their subcommands. Names the actual kind in the description and the arguments.
fn with_object_kind(command: Command, path: &str) -> Command {
    let (plural, value_name) = match path.rsplit_once(' ') {
        Some((_, "create")) => return command,
        Some(("shoal secret", _)) => ("secrets", "SECRET"),
        Some(("shoal config", _)) => ("configs", "CONFIG"),
        _ => return command,
    };
    let about = command.get_about().map(ToString::to_string);
    command
        .about(
            about
                .unwrap_or_default()
                .replace("objects", plural)
                .replace("object", &value_name.to_lowercase()),
        )
        .mut_args(|arg| {
            if arg.is_positional() && arg.get_id() != "file" {
                arg.value_name(value_name)
            } else {
                arg
            }
        })
}

/// Generates a usage line such as `shoal rm [OPTIONS] CONTAINER [CONTAINER...]`, unless the command defines its own.
fn with_usage(command: Command, path: &str) -> Command {
    if let Some(usage) = command.get_overridden_usage().map(ToString::to_string) {
        // Commands that also exist at the top level define their usage in that form.
        if path.starts_with("shoal container ") {
            return command.override_usage(usage.replace("shoal ", "shoal container "));
        }
        return command;
    }
    let mut words = vec![path.to_owned()];
    if command.get_arguments().any(|arg| !arg.is_positional()) {
        words.push("[OPTIONS]".to_owned());
    }
    for arg in command.get_positionals() {
        let name = value_name(arg);
        let is_repeated = matches!(arg.get_action(), ArgAction::Append);
        words.push(match (arg.is_required_set(), is_repeated) {
            (true, false) => name.to_owned(),
            (true, true) => format!("{name} [{name}...]"),
            (false, false) => format!("[{name}]"),
            (false, true) => format!("[{name}...]"),
        });
    }
    command.override_usage(words.join(" "))
}

/// Returns the usage line of a command, without the `Usage:` prefix.
pub(crate) fn usage(command: &Command) -> String {
    let usage = command.get_overridden_usage();
    usage.map(ToString::to_string).unwrap_or_default()
}

/// Returns the placeholder for an argument's value, such as `CONTAINER` or `bool`.
pub(crate) fn value_name(arg: &Arg) -> &str {
    let names = arg.get_value_names().unwrap_or_default();
    names.first().map_or("", clap::builder::Str::as_str)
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
    let help = if default.is_empty() {
        help.to_string()
    } else if default.parse::<i64>().is_ok() {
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
    let commands = [
        "create",
        "exec",
        "project exec",
        "project run",
        "run",
        "service create",
        "top",
    ];
    commands
        .iter()
        .any(|command| path.strip_prefix("shoal ") == Some(command))
}

/// Finds the flag that is written as `word`: `--name`, `--alias` or `-n`.
pub(super) fn find_flag<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    command
        .get_arguments()
        .find(|arg| match word.strip_prefix("--") {
            Some(name) => {
                arg.get_long() == Some(name)
                    || arg.get_all_aliases().unwrap_or_default().contains(&name)
            }
            None => arg
                .get_short()
                .is_some_and(|short| word == format!("-{short}")),
        })
}

/// Whether the word after `flag` is its value.
pub(crate) fn takes_a_word(flag: &Arg) -> bool {
    let at_least = flag.get_num_args().map_or(1, |range| range.min_values());
    flag.get_action().takes_values() && at_least > 0
}

/// Applies Go's flag syntax. A switch, or a flag with the value name `bool`, is written `--flag[=true|false]`. Any other flag
/// takes the next word as its value, even if that word starts with a hyphen, unless its value is optional.
fn with_go_syntax(arg: Arg) -> Arg {
    let arg = match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .default_value("false")
            .hide_default_value(true),
        action if arg.is_positional() || !action.takes_values() => return arg,
        _ if value_name(&arg) != "bool" => {
            let is_optional = arg.get_num_args() == Some((0..=1).into());
            return arg.allow_hyphen_values(!is_optional);
        }
        _ => arg,
    };
    arg.num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .hide_possible_values(true)
        .value_name("bool")
        .value_parser(opts::boolean)
}
