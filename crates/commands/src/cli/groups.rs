//! The groups of commands in `shoal --help`. clap itself lists all commands under one heading.

use clap::Command;

/// The width of all help pages.
pub(super) const WIDTH: usize = 80;
/// The column at which the description of a command starts.
const INDENT: usize = 14;

/// The title and the commands of each group, in the order of the help page.
const GROUPS: [(&str, &str); 7] = [
    ("Common", "deploy project status top web"),
    (
        "Application",
        "config network route secret service stack volume",
    ),
    (
        "Cluster",
        "alert audit backup ci events forge machine migrate node recover router swarm team token",
    ),
    (
        "Container",
        "attach commit container cp create diff exec export inspect kill logs pause port ps rename \
         restart rm run start stats stop unpause update wait",
    ),
    (
        "Image",
        "build builder history image images import load login logout manifest pull push rmi save \
         search tag",
    ),
    ("Host", "daemon doctor info oci plugin purge system"),
    ("Client", "completion context version"),
];

/// Replaces the list of commands in the help of `root` with the groups.
pub(super) fn with_groups(root: Command) -> Command {
    let mut template = String::from("Usage:  {usage}\n\n{about}\n");
    for (title, names) in GROUPS {
        template.push_str(&format!("\n{title} Commands:\n"));
        // Some commands exist only on Linux.
        for command in names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
        {
            push_entry(&mut template, command);
        }
    }

    template.push_str("\nOptions:\n{options}\n\n");
    template.push_str("Run 'shoal COMMAND --help' for more information on a command.\n");
    root.help_template(template)
}

/// Appends the name of `command` and its wrapped description.
fn push_entry(page: &mut String, command: &Command) {
    let about = command.get_about().map(ToString::to_string);
    let mut line = format!("  {:width$}", command.get_name(), width = INDENT - 3);
    for word in about.unwrap_or_default().split(' ') {
        if line.len() + 1 + word.len() > WIDTH {
            page.extend([line.as_str(), "\n"]);
            line = " ".repeat(INDENT - 1);
        }
        line.extend([" ", word]);
    }
    page.extend([line.as_str(), "\n"]);
}
