//! One timed invocation, with the scripts that make it repeatable.

use super::fixtures::Fixture;

/// The first word in the title of a view of the web page.
const PAGE: &str = "page";

/// What a step times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A leaf of the command tree, without `shoal`.
    Command(&'static str),
    /// The path of a view.
    Page(&'static str),
    /// The path of a view whose content arrives in its stream of events.
    Stream(&'static str),
}

/// The arguments and scripts are shell text. `$N` differs in each sample, and `$VALUE` is the last
/// line that `before` has printed.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) target: Target,
    arguments: &'static str,
    /// Tells several steps of one command apart.
    variant: &'static str,
    pub(super) needs: &'static [Fixture],
    /// The working directory, below the home.
    pub(super) dir: &'static str,
    pub(super) before: &'static str,
    pub(super) after: &'static str,
    pub(super) statuses: &'static [i32],
    /// Text that the output must contain.
    pub(super) prints: &'static str,
    /// Whether the command never exits, and is timed until it has printed that text.
    pub(super) is_endless: bool,
    pub(super) is_on_spare: bool,
    pub(super) is_shoal_only: bool,
    /// Whether the step destroys the cluster.
    pub(super) is_final: bool,
}

pub(super) fn command(name: &'static str, arguments: &'static str) -> Step {
    Step::new(Target::Command(name), arguments)
}

/// Returns a command that runs in the directory of the project that grows.
pub(super) fn in_shop(name: &'static str, arguments: &'static str) -> Step {
    command(name, arguments).within("shop")
}

pub(super) fn page(path: &'static str, query: &'static str) -> Step {
    Step::new(Target::Page(path), query).needs(&[Fixture::Web])
}

pub(super) fn stream(path: &'static str, query: &'static str) -> Step {
    Step::new(Target::Stream(path), query).needs(&[Fixture::Web])
}

impl Step {
    fn new(target: Target, arguments: &'static str) -> Self {
        Self {
            target,
            arguments,
            variant: "",
            needs: &[],
            dir: ".",
            before: "",
            after: "",
            statuses: &[0],
            prints: "",
            is_endless: false,
            is_on_spare: false,
            is_shoal_only: false,
            is_final: false,
        }
    }

    pub(super) fn variant(self, variant: &'static str) -> Self {
        Self { variant, ..self }
    }

    pub(super) fn needs(self, needs: &'static [Fixture]) -> Self {
        Self { needs, ..self }
    }

    pub(super) fn within(self, dir: &'static str) -> Self {
        Self { dir, ..self }
    }

    pub(super) fn before(self, before: &'static str) -> Self {
        Self { before, ..self }
    }

    pub(super) fn after(self, after: &'static str) -> Self {
        Self { after, ..self }
    }

    pub(super) fn exits_with(self, statuses: &'static [i32]) -> Self {
        Self { statuses, ..self }
    }

    pub(super) fn prints(self, prints: &'static str) -> Self {
        Self { prints, ..self }
    }

    pub(super) fn until(mut self, text: &'static str) -> Self {
        self.is_endless = true;
        self.prints(text)
    }

    /// Runs the step on the node that is outside the cluster.
    pub(super) fn on_spare(mut self) -> Self {
        self.is_on_spare = true;
        self
    }

    /// Marks a step that the Docker CLI cannot run, although it has the command.
    pub(super) fn shoal_only(mut self) -> Self {
        self.is_shoal_only = true;
        self
    }

    pub(super) fn destroys_cluster(mut self) -> Self {
        self.is_final = true;
        self
    }

    pub(super) fn title(&self) -> String {
        let name = match self.target {
            Target::Command(name) => name.to_owned(),
            Target::Page(path) => format!("{PAGE} /{path}"),
            Target::Stream(path) => format!("{PAGE} /stream/{path}"),
        };
        match self.variant {
            "" => name,
            variant => format!("{name} ({variant})"),
        }
    }

    /// Whether the title starts with these whole words.
    pub(super) fn starts_with(&self, words: &str) -> bool {
        format!("{} ", self.title()).starts_with(&format!("{words} "))
    }

    /// Returns the timed script. The client replaces the shell.
    pub(super) fn script(&self, client: &str) -> String {
        const GET: &str = r#". ./session; exec busybox wget -qO- --header "Cookie: $COOKIE""#;

        let arguments = self.arguments;
        match self.target {
            Target::Command(name) => format!("exec {client} {name} {arguments}"),
            Target::Page(path) => format!(r#"{GET} "$SITE/{path}?{arguments}""#),
            Target::Stream(path) => format!(r#"{GET} "$SITE/stream/{path}?{arguments}&key=$KEY""#),
        }
    }
}
