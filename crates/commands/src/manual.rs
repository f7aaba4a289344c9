//! Generates the command reference from the clap definition, as man pages or as one Markdown page.

use std::{fs, path::Path};

use clap::{Arg, Command};

use crate::{
    cli,
    error::{CliError, Result},
    output,
};

/// A shorter table of flags is repeated, because that is easier to read than a link.
const MIN_LINKED_FLAGS: usize = 30;

/// Prints the reference in Markdown, or writes man pages into the directory `man`.
pub(crate) fn run(man: Option<&Path>, extension: cli::Extension) -> Result {
    let mut command = cli::command(extension);
    command.build();
    let Some(directory) = man else {
        return output::write(markdown(&Page::of(&command, "shoal")));
    };
    fs::create_dir_all(directory).map_err(CliError::path(directory))?;
    clap_mangen::generate_to(command, directory).map_err(CliError::path(directory))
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

    /// Returns the shortest form of this command, such as `shoal ps` for `shoal container ls`.
    fn shortest_form<'a>(&'a self, pages: &'a [Self]) -> &'a Self {
        let arguments = |page: &Self| page.usage.replace(page.path.as_str(), "");
        let forms = pages.iter().filter(|other| {
            other.about == self.about
                && other.flags == self.flags
                && other.commands == self.commands
                && arguments(other) == arguments(self)
        });
        forms.min_by_key(|page| page.path.len()).unwrap_or(self)
    }

    /// Returns a command to whose flags this one only adds, such as `shoal create` for `shoal run`.
    fn base<'a>(&self, pages: &'a [Self]) -> Option<&'a Self> {
        let base = pages.iter().find(|other| {
            (MIN_LINKED_FLAGS..self.flags.len()).contains(&other.flags.len())
                && other.flags.iter().all(|flag| self.flags.contains(flag))
        })?;
        Some(base.shortest_form(pages))
    }

    /// Returns the Markdown blocks of this command. They link to other `pages` where possible.
    fn blocks(&self, pages: &[Self]) -> Vec<String> {
        let mut blocks = vec![format!("## {}", self.path)];
        let aliases = self.aliases.join("`, `");
        let aliases = (!aliases.is_empty()).then(|| format!("Aliases: `{aliases}`"));

        let shortest = &self.shortest_form(pages).path;
        if *shortest != self.path {
            blocks.push(format!("Same as {}.", link(shortest, shortest)));
            blocks.extend(aliases);
            return blocks;
        }

        blocks.extend([cell(&self.about), format!("    {}", self.usage)]);
        blocks.extend(aliases);
        blocks.extend(self.command_list());

        let mut flags = self.flags.clone();
        flags.retain(|(syntax, _)| syntax != "-h, --help");
        if let Some(base) = self.base(pages) {
            let command = link(&base.path, &base.path);
            blocks.push(format!("Takes all flags of {command}, and these:"));
            flags.retain(|flag| !base.flags.contains(flag));
        }
        blocks.extend(table("flag", &flags, |syntax| {
            format!("`{}`", cell(syntax))
        }));
        blocks
    }

    /// Links to the subcommands. Only the top level describes them, as the table of contents.
    fn command_list(&self) -> Option<String> {
        let linked = |name: &str| link(name, &format!("{} {name}", self.path));
        if self.path == "shoal" {
            return table("command", &self.commands, linked);
        }

        let links: Vec<_> = self.commands.iter().map(|(name, _)| linked(name)).collect();
        (!links.is_empty()).then(|| format!("Commands: {}", links.join(", ")))
    }
}

/// `-p, --publish port`
fn written(flag: &Arg) -> String {
    let mut words = Vec::new();
    words.extend(flag.get_short().map(|short| format!("-{short}")));
    words.extend(flag.get_long().map(|long| format!("--{long}")));
    let aliases = flag.get_visible_aliases().unwrap_or_default();
    words.extend(aliases.iter().map(|alias| format!("--{alias}")));
    let mut text = words.join(", ");
    if cli::takes_a_word(flag) {
        text = format!("{text} {}", cli::value_name(flag));
    }
    text
}

fn markdown(pages: &[Page]) -> String {
    let mut text = String::from(
        "# Commands and flags\n\nGenerated by `shoal manual`. The same text is available from `shoal COMMAND --help` and `man shoal-COMMAND`.\n",
    );
    for block in pages.iter().flat_map(|page| page.blocks(pages)) {
        text.extend(["\n", block.as_str(), "\n"]);
    }
    text
}

/// Links to the section of the command `path`.
fn link(text: &str, path: &str) -> String {
    format!("[`{text}`](#{})", path.replace(' ', "-"))
}

/// Returns a table of terms and their descriptions, unless it would be empty.
fn table(
    title: &str,
    items: &[(String, String)],
    format_term: impl Fn(&str) -> String,
) -> Option<String> {
    let rows: Vec<_> = items
        .iter()
        .map(|(term, about)| format!("| {} | {} |", format_term(term), cell(about)))
        .collect();
    (!rows.is_empty()).then(|| format!("| {title} | |\n|---|---|\n{}", rows.join("\n")))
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
    fn each_command_has_a_page() {
        let pages = pages();
        let create = pages
            .iter()
            .find(|page| page.path == "shoal service create")
            .unwrap();
        assert!(
            create.flags.contains(&(
                "--replicas uint".to_owned(),
                "Number of tasks to run".to_owned()
            )),
            "{create:#?}"
        );
        assert!(!pages.iter().any(|page| page.path.ends_with("manual")));
    }
}
