//! Checks of the complete command line, with the client's commands and the local ones.

use clap::Subcommand;

fn command() -> clap::Command {
    shoal_commands::command(crate::linux::LocalCommand::augment_subcommands)
}

#[test]
fn the_command_line_is_consistent() {
    command().debug_assert();
}

#[test]
fn help_lists_every_command_in_exactly_one_group() {
    let mut root = command();
    let help = root.render_help().to_string();
    let (groups, _) = help.split_once("\nOptions:\n").unwrap();

    let mut listed: Vec<_> = groups
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty())
        .collect();
    let visible = root.get_subcommands().filter(|sub| !sub.is_hide_set());
    let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
    listed.sort_unstable();
    visible.sort_unstable();

    assert_eq!(listed, visible, "update commands/src/cli/groups.rs");
    assert!(groups.lines().all(|line| line.len() <= 80), "{groups}");
}

/// The help of `command` and of all below it.
fn pages(command: &mut clap::Command) -> Vec<String> {
    let own = command.render_help().to_string();
    let below = command.get_subcommands_mut().flat_map(pages);
    below.chain([own]).collect()
}

#[test]
fn all_help_has_one_alphabet_one_way_to_write_defaults_and_no_future() {
    let mut root = command();
    root.build();
    for page in pages(&mut root) {
        for part in page
            .split("\n\n")
            .filter(|part| part.starts_with("Options:"))
        {
            let flags = part
                .lines()
                .filter_map(|line| line.get(6..)?.strip_prefix("--"));
            let flags: Vec<_> = flags
                .filter_map(|flag| flag.split([' ', '[']).next())
                .collect();
            assert!(flags.is_sorted(), "{page}");
        }
        for words in ["[default:", "eprecated", "future", "will be removed in"] {
            assert!(!page.contains(words), "{words}: {page}");
        }
    }
}
