//! Reads the values of `shoal project env set`, and chooses the settings of each variable.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal as _},
};

use clap::Args;
use shoal_api_types::wire::{Variable, VariableChange, VariableSpec};
use shoal_project::{
    model::variables::{DEFAULT_FILE, Uses},
    plan::variables::set::{check_included, check_new_name, entered, skip_overridden},
};
use shoal_types::variable::MAX_VARIABLES;
use shoal_types::{object::Sensitive, variable::MAX_VALUE};

use super::{ChangeFlags, generate};
use crate::{
    error::{CliError, Result},
    input_files, output,
    project::Project,
    stack::compose::stored::{file_name, is_local, read_env_file},
};

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    #[command(flatten)]
    pub(super) flags: ChangeFlags,
    /// Store the variables of this env file, or "-" to read it from stdin
    #[arg(long, value_name = "string")]
    from_file: Option<String>,
    /// Store a random value for each KEY that has none
    #[arg(long, conflicts_with = "from_file", requires = "variables")]
    generate: bool,
    /// Let deployments read the values, for use in commands or build arguments
    #[arg(long)]
    plain: bool,
    /// A single KEY without a value reads it from stdin or a prompt
    #[arg(value_name = "KEY=VALUE")]
    variables: Vec<String>,
}

/// Returns the given variables. An argument takes precedence over the file.
pub(super) fn read(args: &SetArgs) -> Result<Vec<VariableChange>> {
    let mut given = BTreeMap::new();
    if let Some(path) = &args.from_file {
        let variables = read_env_file(path)?;
        if variables.keys().filter(|name| !is_local(name)).count() > MAX_VARIABLES {
            return Err(CliError::message(format!(
                "{path} has {} variables, and a project can store {MAX_VARIABLES}",
                variables.len()
            )));
        }
        for (name, (value, inputs)) in variables {
            if is_local(&name) {
                output::note(format!(
                    "Skipping {name}, which is a setting of this machine"
                ));
                continue;
            }
            let spec = VariableSpec {
                file: file_name(path),
                inputs,
                ..VariableSpec::default()
            };
            given.insert(name, (spec, value));
        }
    }

    for (index, text) in args.variables.iter().enumerate() {
        let (name, value) = text
            .split_once('=')
            .map_or((text.as_str(), None), |(n, v)| (n, Some(v)));
        check_new_name(name, &format!("argument {}", index + 1))?;
        let value = match value {
            Some(_) if args.generate => {
                return Err(CliError::message(format!(
                    "--generate takes only names: remove the value of {name}"
                )));
            }
            Some(value) => value.to_owned(),
            None if args.generate => generate::value(),
            None if args.variables.len() == 1 => ask(name)?,
            None => {
                return Err(CliError::message(format!(
                    "argument {} has no value: write KEY=VALUE",
                    index + 1
                )));
            }
        };
        let spec = VariableSpec {
            overrides: true,
            ..VariableSpec::default()
        };
        given.insert(name.to_owned(), (spec, value));
    }

    if given.is_empty() {
        return Err(CliError::message(
            "there are no variables to set: pass KEY=VALUE, or --from-file with a file that has some",
        ));
    }
    let changes = given.into_iter().map(|(name, (spec, value))| {
        if value.len() > MAX_VALUE {
            let limit = MAX_VALUE >> 10;
            return Err(CliError::message(format!(
                "the value of {name} exceeds {limit} KiB: use a secret for a file"
            )));
        }
        Ok(VariableChange {
            spec: VariableSpec {
                name,
                is_plain: args.plain,
                ..spec
            },
            expected: args.generate.then(|| Sensitive(value.clone())),
            value: Some(Sensitive(value)),
            restore: String::new(),
        })
    });
    changes.collect()
}

/// An empty answer is refused, because it usually means that the command before the pipe failed.
fn ask(name: &str) -> Result<String> {
    let value = if io::stdin().is_terminal() {
        output::secret::ask(&format!("Value of {name}: "))?
    } else {
        entered(&input_files::read_value()?).to_owned()
    };

    if value.is_empty() {
        return Err(CliError::message(format!(
            "no value for {name} on standard input: write {name}=VALUE, or {name}= for an empty one"
        )));
    }
    Ok(value)
}

/// Reads the Compose files, if there are any, and gives the imported file the name that they use
/// for it. Their errors are left to the deployment.
pub(super) fn local_uses(
    project: &Project<'_>,
    given: &mut Vec<VariableChange>,
    stored: &[Variable],
    is_for_all: bool,
) -> Result<BTreeMap<String, Uses>> {
    let assumed = |change: &VariableChange| Variable {
        spec: change.spec.clone(),
        ..Variable::default()
    };
    let Ok(loaded) = project.load(&project.name, given.iter().map(assumed).collect()) else {
        return Ok(BTreeMap::new());
    };

    let mut of_main: BTreeSet<String> = given.iter().map(|own| own.spec.name.clone()).collect();
    of_main.retain(|name| loaded.local_variable(name).is_some());

    let (uses, included) = (
        loaded.report.variables.uses,
        loaded.report.variables.included,
    );
    let imported = given
        .iter()
        .find_map(|change| std::fs::canonicalize(&change.spec.file).ok());
    let mut included = included.iter();
    let own = included.find(|(path, _)| imported.is_some() && path.canonicalize().ok() == imported);

    let names = uses
        .values()
        .flat_map(|uses| &uses.env_files)
        .map(String::as_str);
    let by_path: BTreeMap<_, _> = names
        .chain([DEFAULT_FILE])
        .filter_map(|name| Some((loaded.directory.join(name).canonicalize().ok()?, name)))
        .collect();
    for file in given.iter_mut().map(|change| &mut change.spec.file) {
        if let Some(name) = std::fs::canonicalize(&file)
            .ok()
            .and_then(|path| by_path.get(&path))
        {
            (*name).clone_into(file);
        }
    }

    if let Some((_, own)) = own {
        for name in skip_overridden(given, &of_main, stored, &uses) {
            output::note(format!(
                "Skipping {name}, because the main project's value takes precedence"
            ));
        }
        if is_for_all {
            check_included(own, given, &uses)?;
        }
    }
    Ok(uses)
}
