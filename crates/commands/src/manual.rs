//! Generates the command reference from the clap definition, as man pages or as one Markdown page.

use std::{fs, path::Path};

use clap::{Arg, Command};

use crate::{
    cli,
    error::{CliError, Result},
    output,
};

/// Prints the reference in Markdown, or writes man pages into the directory `man`.
pub(crate) fn run(man: Option<&Path>, extension: cli::Extension) -> Result {
    let mut command = cli::command(extension);
    command.build();
    let pages = Page::of(&command, "shoal");
    let Some(directory) = man else {
        return output::write(markdown(&pages));
    };
    fs::create_dir_all(directory).map_err(CliError::path(directory))?;
    for page in &pages {
        let path = directory.join(format!("{}.1", page.path.replace(' ', "-")));
        fs::write(&path, page.roff()).map_err(CliError::path(&path))?;
    }
    Ok(())
}

/// The documentation of one command.
#[derive(Debug)]
struct Page {
    /// `shoal service create`
    path: String,
    about: String,
    usage: String,
    /// Aliases of the command.
    aliases: Vec<String>,
    /// The syntax and description of each flag.
    flags: Vec<(String, String)>,
    commands: Vec<(String, String)>,
}

impl Page {
    /// The pages of `command` and all below it, in the order of `--help`.
    fn of(command: &Command, path: &str) -> Vec<Self> {
        let text = |text: Option<&clap::builder::StyledStr>| {
            text.map(ToString::to_string).unwrap_or_default()
        };
        let shown = cli::below(command);
        let mut flags: Vec<&Arg> = command
            .get_arguments()
            .filter(|arg| !arg.is_positional() && !arg.is_hide_set())
            .collect();
        flags.sort_by_key(|flag| flag.get_long());
        let mut pages = vec![Self {
            path: path.to_owned(),
            about: text(command.get_about()),
            usage: cli::usage(command),
            aliases: command.get_visible_aliases().map(str::to_owned).collect(),
            flags: flags
                .into_iter()
                .map(|flag| (written(flag), text(flag.get_help())))
                .collect(),
            commands: shown
                .iter()
                .map(|sub| (sub.get_name().to_owned(), text(sub.get_about())))
                .collect(),
        }];
        for sub in shown {
            pages.extend(Self::of(sub, &format!("{path} {}", sub.get_name())));
        }
        pages
    }

    fn roff(&self) -> String {
        let name = self.path.replace(' ', "-");
        let mut page = format!(
            ".TH {} 1 \"\" \"Shoal {}\" \"Shoal\"\n.SH NAME\n{} \\- {}\n.SH SYNOPSIS\n.B {}\n",
            name.to_uppercase(),
            env!("CARGO_PKG_VERSION"),
            escape(&name),
            escape(&self.about),
            escape(&self.usage),
        );
        let mut section = |title: &str, items: &[(String, String)]| {
            if !items.is_empty() {
                page.push_str(&format!(".SH {title}\n"));
            }
            for (term, text) in items {
                page.push_str(&format!(".TP\n.B {}\n{}\n", escape(term), escape(text)));
            }
        };
        section("COMMANDS", &self.commands);
        section("OPTIONS", &self.flags);
        let parent = name.rsplit_once('-').map(|(parent, _)| parent.to_owned());
        let below = self
            .commands
            .iter()
            .map(|(command, _)| format!("{name}-{command}"));
        let others: Vec<String> = parent
            .into_iter()
            .chain(below)
            .map(|page| format!(".BR {} (1)", escape(&page)))
            .collect();
        if !others.is_empty() {
            page.push_str(&format!(".SH SEE ALSO\n{}\n", others.join(",\n")));
        }
        page
    }
}

/// `-p, --publish port`
fn written(flag: &Arg) -> String {
    let mut words = Vec::new();
    words.extend(flag.get_short().map(|short| format!("-{short}")));
    words.extend(flag.get_long().map(|long| format!("--{long}")));
    let mut text = words.join(", ");
    if cli::takes_a_word(flag) {
        text = format!("{text} {}", cli::value_name(flag));
    }
    text
}

/// Escapes text for troff.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for line in text.lines() {
        if !escaped.is_empty() {
            escaped.push('\n');
        }
        // troff would read such a line as a request.
        if line.starts_with(['.', '\'']) {
            escaped.push_str("\\&");
        }
        escaped.push_str(&line.replace('\\', "\\e").replace('-', "\\-"));
    }
    escaped
}

fn markdown(pages: &[Page]) -> String {
    let mut text = String::from(
        "# Commands and flags\n\nMade by `shoal manual`; `shoal COMMAND --help` and `man shoal-COMMAND` say the same.\n",
    );
    for page in pages {
        text.push_str(&format!(
            "\n## {}\n\n{}\n\n    {}\n",
            page.path,
            cell(&page.about),
            page.usage
        ));
        if !page.aliases.is_empty() {
            text.push_str(&format!("\nAlso: `{}`\n", page.aliases.join("`, `")));
        }
        for (title, items) in [("command", &page.commands), ("flag", &page.flags)] {
            // Every command has this one.
            let items: Vec<_> = items
                .iter()
                .filter(|(term, _)| term != "-h, --help")
                .collect();
            if !items.is_empty() {
                text.push_str(&format!("\n| {title} | |\n|---|---|\n"));
            }
            for (term, about) in items {
                text.push_str(&format!("| `{}` | {} |\n", cell(term), cell(about)));
            }
        }
    }
    text
}

/// Escapes text for a table cell.
fn cell(text: &str) -> String {
    text.replace('\n', " ")
        .replace('|', "\\|")
        .replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages() -> Vec<Page> {
        let mut command = cli::command(std::convert::identity);
        command.build();
        Page::of(&command, "shoal")
    }

    #[test]
    fn text_is_no_request_of_troff() {
        assert_eq!(
            escape(".so /etc/passwd\n'x \\fB-y"),
            "\\&.so /etc/passwd\n\\&'x \\efB\\-y"
        );
    }

    #[test]
    fn each_command_has_a_page() {
        let pages = pages();
        let create = pages
            .iter()
            .find(|page| page.path == "shoal service create")
            .unwrap();
        assert!(
            create
                .flags
                .contains(&("--replicas uint".to_owned(), "Number of tasks".to_owned())),
            "{create:#?}"
        );
        assert!(!pages.iter().any(|page| page.path.ends_with("manual")));
    }
}
