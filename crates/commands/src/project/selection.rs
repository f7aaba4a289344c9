//! The flags that select a project. They may stand before or after the subcommand.

use clap::{Arg, ArgAction, ArgMatches, Command};
use shoal_project::model::{
    history::History,
    stack::{Stack, check_new_name},
};

use super::cluster::{self, Choice, Facts};
use crate::{
    cli::TopCommand,
    config::Config,
    deploy::DeployArgs,
    error::{CliError, Result, usage},
    output,
    remote::{Selection, Target},
    session::Session,
    stack::compose::{Outline, Sources},
};

// The IDs differ from those of the subcommands' own flags.
const ENVIRONMENT: &str = "selected-environment";
const FILE: &str = "selected-file";
const NAME: &str = "selected-name";

/// Adds the flags to `shoal project` or to a command below it, whose own flags take precedence.
pub(crate) fn with_flags(mut command: Command) -> Command {
    let flags = [
        Arg::new(ENVIRONMENT)
            .long("env")
            .value_name("string")
            .help("Use this entry of x-environments in the Compose file"),
        Arg::new(FILE)
            .short('f')
            .long("file")
            .value_name("list")
            .action(ArgAction::Append)
            .help("Path to a Compose file (default \"compose.yaml\")"),
        Arg::new(NAME)
            .short('p')
            .long("project-name")
            .value_name("string")
            .help("Name of the stack (default: the project in the working directory)"),
    ];

    for flag in flags {
        let own: Vec<&Arg> = command.get_arguments().collect();
        if own.iter().any(|arg| arg.get_long() == flag.get_long()) {
            continue;
        }
        let is_taken = own.iter().any(|arg| arg.get_short() == flag.get_short());
        let short = flag.get_short().filter(|_| !is_taken);
        command = command.arg(flag.short(short));
    }
    command
}

/// Returns the values of the flag `id` from all levels of the command line.
fn values(matches: &ArgMatches, id: &str) -> Vec<String> {
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    levels
        .filter_map(|level| level.try_get_raw(id).ok().flatten())
        .flatten()
        .map(|value| value.to_string_lossy().into_owned())
        .collect()
}

/// Sets the stack and the files of a command that works on a project. Returns the cluster of its
/// environment, if that replaces `target`.
pub(crate) fn apply(
    command: &mut TopCommand,
    matches: &ArgMatches,
    target: &Target<'_>,
    config: &Config,
) -> Result<Option<Selection>> {
    match command {
        TopCommand::Deploy(args) => for_deploy(args, target, config),
        TopCommand::Project(args) => {
            let mut flags = Flags::default();
            for id in [ENVIRONMENT, FILE, NAME] {
                for value in values(matches, id) {
                    flags.set(id, value);
                }
            }
            flags.check_variables(&values(matches, "env"))?;

            if let super::ProjectCommand::Follow(follow) = &mut args.command {
                follow.files.clone_from(&flags.files);
                follow.environment.clone_from(&flags.environment);
                // The files may exist only in the repository.
                if flags.name.is_some() && flags.outline().is_err() {
                    flags.environment = None;
                }
            }

            if let super::ProjectCommand::CopyData(copy) = &args.command {
                if flags.name.as_ref().is_some_and(|name| *name != copy.target) {
                    return Err(CliError::message(
                        "copy-data takes both projects as arguments: omit --project-name",
                    ));
                }
                flags.name = Some(copy.target.clone());
            }

            // The list needs no project, but the files of one may select its cluster.
            let is_list = match &mut args.command {
                super::ProjectCommand::Ls(_) => true,
                super::ProjectCommand::History(history) => history.all,
                super::ProjectCommand::Usage(usage) => {
                    usage.is_of_all = flags == Flags::default();
                    usage.is_of_all
                }
                _ => false,
            };
            let (name, cluster) = match flags.resolve(target, config) {
                Err(_) if is_list && flags.environment.is_none() => return Ok(None),
                resolved => resolved?,
            };
            let is_env = matches!(args.command, super::ProjectCommand::Env(_));
            check_new_name(name.strip_suffix("-*").filter(|_| is_env).unwrap_or(&name))?;
            *args.sources = flags.sources();
            if flags.environment.is_some() && flags.name.is_none() {
                args.environment = flags.sources().lasting_environment().map(str::to_owned);
            }
            if is_env && let Ok(outline) = flags.outline() {
                args.is_named_after_directory = outline.is_named_after_directory
                    && flags.name.is_none()
                    && outline.name().ok() == Some(&name);
                for file in values(matches, "from_file") {
                    outline.check_import(flags.environment.as_deref(), &name, &file)?;
                }
            }
            args.name = name;
            Ok(cluster)
        }
        _ => Ok(None),
    }
}

/// Fails if `name` was deployed without an environment. The name of one project's `environment`,
/// such as `shop-staging`, can also be the name of another project.
pub(super) async fn check_environment(session: &Session, name: &str, environment: &str) -> Result {
    let live = History::read(&session.api, &Stack(name)).await?.sources();
    if live.is_none_or(|live| live.selection.environment.is_some()) {
        return Ok(());
    }

    Err(CliError::message(format!(
        "{name} was not deployed as the environment {environment}, so it may be another project. \
         If it is the right one, replace --env {environment} with --project-name {name}"
    )))
}

fn for_deploy(
    args: &mut DeployArgs,
    target: &Target<'_>,
    config: &Config,
) -> Result<Option<Selection>> {
    // The files ignore an empty name, as in Compose, so the variables and the environment must too.
    if args.reads_files() {
        args.project_name.take_if(|name| name.is_empty());
    }

    args.sources.0.dropped.clone_from(&args.unset);
    let flags = Flags {
        environment: args.env.clone(),
        name: args.project_name.clone(),
        files: Vec::new(),
    };
    let given = flags.name.as_deref();
    let outline = match Outline::read(&args.sources) {
        outline if flags.environment.is_some() => outline?,
        Ok(outline) if given.is_none() || args.reads_files() => outline,
        Ok(outline) => {
            let name = given.unwrap_or_default();
            return Ok(flags.resolve_name(name, Some(&outline), target, config)?.1);
        }
        // The deployment reports the errors of its files, and a named rollback needs no files.
        Err(_) => return Ok(None),
    };

    let Some(environment) = flags.environment_in(&outline)? else {
        if let Some(stack) =
            given.filter(|stack| outline.has_environments && outline.name().ok() != Some(*stack))
        {
            output::note(format!(
                "WARNING: without --env, nothing keeps production's secrets and routes out of the stack {stack}"
            ));
        }
        flags.advise(&outline, None);
        return Ok(None);
    };
    if args.expires > Some(0) && outline.implied(None)? == Some(environment) {
        return Err(CliError::message(format!(
            "the environment {environment} cannot expire: remove --expires, or select another with --env"
        )));
    }
    let (stack, cluster) = flags.enter(&outline, environment, target, config)?;
    args.project_name = Some(stack);
    args.sources.0 = outline.sources(environment);
    Ok(cluster)
}

/// The values of the flags.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    environment: Option<String>,
    files: Vec<String>,
    name: Option<String>,
}

impl Flags {
    /// Ignores the IDs of other flags.
    pub(crate) fn set(&mut self, id: &str, value: String) {
        match id {
            ENVIRONMENT => self.environment = Some(value),
            FILE => self.files.push(value),
            NAME => self.name = Some(value),
            _ => {}
        }
    }

    /// Returns the stack, and the cluster that replaces `target`.
    pub(crate) fn resolve(
        &self,
        target: &Target<'_>,
        config: &Config,
    ) -> Result<(String, Option<Selection>)> {
        if let (Some(name), None) = (&self.name, &self.environment) {
            return self.resolve_name(name, self.outline().ok().as_ref(), target, config);
        }

        let hint = "\nTo work on a stack without its files, pass only --project-name NAME";
        let outline = self.outline().map_err(|error| error.wrap("", hint))?;
        match self.environment_in(&outline)? {
            Some(environment) => self.enter(&outline, environment, target, config),
            None => Ok((outline.name()?.to_owned(), None)),
        }
    }

    /// A stack's name needs no file, but an environment that claims it knows its cluster.
    fn resolve_name(
        &self,
        name: &str,
        outline: Option<&Outline>,
        target: &Target<'_>,
        config: &Config,
    ) -> Result<(String, Option<Selection>)> {
        if let Some(outline) = outline {
            if let Some(environment) = outline.owner(name) {
                return self.enter(outline, environment, target, config);
            }
            self.advise(outline, None);
        }
        Ok((name.to_owned(), None))
    }

    /// Makes recommended commands select the same stack, if they would otherwise select another.
    fn advise(&self, outline: &Outline, environment: Option<&str>) {
        let name = self
            .name
            .as_deref()
            .filter(|name| outline.name().ok() != Some(*name));
        let environment = environment.filter(|_| self.environment.is_some() || name.is_some());
        let flags = [("--env", environment), ("-p", name)].map(|(flag, value)| {
            value
                .map(|value| format!(" {flag} {value}"))
                .unwrap_or_default()
        });
        output::advice::set_flags(flags.concat());
    }

    fn sources(&self) -> Sources {
        let of_environment = |outline: Outline| {
            let owner = self.name.as_deref().and_then(|name| outline.owner(name));
            Some(outline.sources(self.environment_in(&outline).unwrap_or(owner)?))
        };
        self.outline()
            .ok()
            .and_then(of_environment)
            .unwrap_or_else(|| Sources::files(self.files.clone()))
    }

    fn outline(&self) -> Result<Outline> {
        Ok(Outline::read(&Sources::files(self.files.clone()))?)
    }

    fn environment_in<'a>(&'a self, outline: &'a Outline) -> Result<Option<&'a str>> {
        match self.environment.as_deref() {
            None => Ok(outline.implied(self.name.as_deref())?),
            given => Ok(given),
        }
    }

    /// `exec --env staging` would set a variable, as in Compose, and run in production.
    fn check_variables(&self, variables: &[String]) -> Result {
        for name in variables.iter().filter(|text| !text.contains('=')) {
            let is_mistaken = self
                .outline()
                .is_ok_and(|outline| outline.definition(name).is_ok())
                || (!name.contains(char::is_uppercase) && std::env::var_os(name).is_none());
            if self.environment.is_none() && is_mistaken {
                return Err(usage(format!(
                    "after this command, --env sets a variable. Write {name}=VALUE, or select an environment with: shoal project --env {name} COMMAND"
                )));
            }
        }
        Ok(())
    }

    fn enter(
        &self,
        outline: &Outline,
        environment: &str,
        target: &Target<'_>,
        config: &Config,
    ) -> Result<(String, Option<Selection>)> {
        let stack = outline.stack(environment, self.name.as_deref())?;
        self.advise(outline, Some(environment));

        let definition = outline.definition(environment)?;
        let named = match (definition.context.as_str(), definition.host.as_str()) {
            ("", "") => return Ok((stack, None)),
            ("", host) => Selection::Host(host.to_owned()),
            (context, _) => Selection::Context(context.to_owned()),
        };
        let choice = |selection: Selection| {
            selection.addresses(config).map(|addresses| Choice {
                selection,
                addresses,
            })
        };
        let (current, source) = target.selection(config)?;
        let cluster = cluster::choose(Facts {
            environment,
            is_requested: self.environment.is_some(),
            named: choice(named)
                .map_err(|error| error.wrap(format!("x-environments.{environment}: "), ""))?,
            current: choice(current)?,
            source,
            has_token: target.token()?.is_some(),
        })?;
        Ok((stack, cluster))
    }
}
