//! `shoal secret …` and `shoal config …`.

use std::io::{self, IsTerminal as _};

use clap::{Args, Subcommand};
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, DataKind, Filters},
    wire::{FileReference, Secret, SecretSpec},
};
use shoal_project::{
    model::spec::{driver, files},
    text::{human, printable},
};

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, ListArgs, list},
    output::{self, Columns, Row, table},
    service::{Operation, WaitFlags},
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Create a secret from a file or STDIN
    Create(SecretCreateArgs),
    #[command(flatten)]
    Other(ObjectCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Create a config from a file or STDIN
    Create(ConfigCreateArgs),
    #[command(flatten)]
    Other(ObjectCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ObjectCommand {
    /// Display detailed information on one or more objects
    Inspect {
        #[command(flatten)]
        flags: inspect::PrettyFlags,
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// List objects
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove one or more objects
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Replace the content of the object, and update the services that use it
    Update(UpdateArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    wait: WaitFlags,
    #[arg(value_name = "NAME")]
    name: String,
    #[arg(value_name = "file|-")]
    file: String,
}

#[derive(Debug, Args)]
pub(crate) struct SecretCreateArgs {
    /// Secret driver
    #[arg(short, long, value_name = "string", default_value = "")]
    driver: String,
    #[command(flatten)]
    flags: CreateFlags,
    #[arg(value_name = "SECRET")]
    name: String,
    #[arg(value_name = "file|-")]
    file: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ConfigCreateArgs {
    #[command(flatten)]
    flags: CreateFlags,
    #[arg(value_name = "CONFIG")]
    name: String,
    #[arg(value_name = "file|-")]
    file: String,
}

#[derive(Debug, Args)]
struct CreateFlags {
    /// Set a label (format: "key=value")
    #[arg(short, long, value_name = "list", value_parser = list::label)]
    label: Vec<String>,
    /// Expand the content as a template with this driver ("golang")
    #[arg(long, value_name = "string", default_value = "")]
    template_driver: String,
}

pub(crate) async fn run_secret(session: &Session, command: SecretCommand) -> Result {
    let args = match command {
        SecretCommand::Other(command) => return run(session, command, DataKind::Secret).await,
        SecretCommand::Create(args) => args,
    };
    let mut spec = spec(args.name, &args.flags);
    spec.driver = driver(&args.driver);
    if spec.driver.is_none() {
        spec.data = read(args.file.as_deref().unwrap_or("-"))?;
    } else if args.file.is_some() {
        return Err(CliError::message(
            "When using secret driver secret data must be empty",
        ));
    }
    let call = session.api.create_data_object(DataKind::Secret, &spec);
    output::line(call.await?.id)
}

pub(crate) async fn run_config(session: &Session, command: ConfigCommand) -> Result {
    let args = match command {
        ConfigCommand::Other(command) => return run(session, command, DataKind::Config).await,
        ConfigCommand::Create(args) => args,
    };
    let mut spec = spec(args.name, &args.flags);
    spec.data = read(&args.file)?;
    let call = session.api.create_data_object(DataKind::Config, &spec);
    output::line(call.await?.id)
}

fn spec(name: String, flags: &CreateFlags) -> SecretSpec {
    SecretSpec {
        name,
        labels: list::pairs(&flags.label),
        templating: driver(&flags.template_driver),
        ..SecretSpec::default()
    }
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(file: &str) -> Result<Vec<u8>> {
    if file == "-" && io::stdin().is_terminal() {
        output::note("Reading the content from the terminal. Press Ctrl-D to finish.");
    }
    Ok(crate::input_files::read_content(file)?)
}

const SECRETS: Columns = Columns {
    kind: "*secret.secretContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
};

const CONFIGS: Columns = Columns {
    kind: "*config.configContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
};

async fn run(session: &Session, command: ObjectCommand, kind: DataKind) -> Result {
    let api = &session.api;
    match command {
        ObjectCommand::Rm { names } => {
            for_each_name(&names, false, |name| api.remove_data_object(kind, name)).await
        }
        ObjectCommand::Ls(args) => {
            let (columns, key) = match kind {
                DataKind::Secret => (&SECRETS, "secretFormat"),
                DataKind::Config => (&CONFIGS, "configFormat"),
            };
            let mut objects = api.data_objects(kind, &opts::filters(&args.filter)).await?;
            // The list of one stack's configs includes its deployments, for `stack rm`.
            objects.retain(|o| {
                kind == DataKind::Secret
                    || !shoal_types::object::is_deployment_config(&o.spec.labels)
            });
            objects.sort_by(|a, b| human::natural(&a.spec.name, &b.spec.name));
            let now = Timestamp::now();
            let rows: Vec<Row> = objects
                .iter()
                .map(|object| row(object, kind, now))
                .collect();
            let format = session.list_format(&args, key);
            table::print(&format, args.quiet, columns, &rows)
        }
        ObjectCommand::Inspect { flags, names } => {
            let call = |name: &str| api.data_object(kind, name);
            inspect::print_or_pretty(&names, &flags, call, |object| pretty(object, kind)).await
        }
        ObjectCommand::Update(args) => update(api, kind, &args).await,
    }
}

/// Replaces the content, and updates every service that uses older content. Running it again finishes an interrupted run.
async fn update(api: &Client, kind: DataKind, args: &UpdateArgs) -> Result {
    let old = api.data_object(kind, &args.name).await?;
    let spec = SecretSpec {
        data: read(&args.file)?,
        ..old.spec.clone()
    };
    let replacement = api.replace_data_object(kind, &old, &spec);
    replacement.flag("replace", true).await?;
    let new = api.data_object(kind, &spec.name).await?;
    output::line(&new.id)?;

    let is_outdated = |file: &FileReference| file.source() == spec.name && file.id() != new.id;
    let (mut updated, mut errors) = (Vec::new(), Vec::new());
    for user in api.services(&Filters::default(), false).await? {
        if !files(&user.spec, kind).iter().any(is_outdated) {
            continue;
        }
        let name = user.spec.name.clone();
        if user.spec.runs_when_updated() {
            output::note(format!(
                "Job {name} keeps the old content, because an update would run it again"
            ));
            continue;
        }
        output::note(format!("Updating service {name}"));
        match attach(api, &user.id, kind, &new).await {
            Ok(()) => updated.push(name),
            Err(error) => errors.push(error.wrap(format!("{name}: "), "")),
        }
    }
    for name in updated {
        match crate::service::wait(api, &name, args.wait, Operation::Rollout).await {
            Ok(()) => {}
            Err(error) if error.is_silent() => return Err(error),
            Err(error) => errors.push(error.wrap(format!("{name}: "), "")),
        }
    }
    CliError::all(errors)
}

/// Makes a service use `new` instead of the older objects of that name.
async fn attach(api: &Client, service: &str, kind: DataKind, new: &Secret) -> Result {
    let mut service = api.edit_service(service).await?;
    let container = service.spec.container_mut();
    let files = match kind {
        DataKind::Secret => &mut container.secrets,
        DataKind::Config => &mut container.configs,
    };
    for file in files.iter_mut().filter(|f| f.source() == new.spec.name) {
        match kind {
            DataKind::Secret => file.secret_id.clone_from(&new.id),
            DataKind::Config => file.config_id.clone_from(&new.id),
        }
    }
    output::warnings(api.update_service(&service).await?.warnings);
    Ok(())
}

fn driver_name(object: &Secret) -> &str {
    let driver = object.spec.driver.as_ref();
    driver.map_or("", |driver| &driver.name)
}

fn row(object: &Secret, kind: DataKind, now: Timestamp) -> Row {
    let row = Row::default()
        .with("ID", &object.id)
        .with("Name", &object.spec.name)
        .with("CreatedAt", human::ago(object.created_at.to_jiff(), now))
        .with("UpdatedAt", human::ago(object.updated_at.to_jiff(), now))
        .with_labels(&object.spec.labels);
    match kind {
        DataKind::Secret => row.with("Driver", driver_name(object)),
        DataKind::Config => row,
    }
}

fn pretty(object: &Secret, kind: DataKind) -> String {
    let spec = &object.spec;
    let mut page = format!("ID:\t\t\t{}\nName:\t\t\t{}\n", object.id, spec.name);
    if !spec.labels.is_empty() {
        page.push_str("Labels:\n");
    }
    for (key, value) in &spec.labels {
        let label = format!("{key}={value}");
        page.push_str(&format!(" - {}\n", printable::one_line(&label)));
    }
    if kind == DataKind::Secret {
        page.push_str(&format!("Driver:\t\t\t{}\n", driver_name(object)));
    }
    page.push_str(&format!(
        "Created at:            \t{}\nUpdated at:            \t{}",
        human::utc(object.created_at),
        human::utc(object.updated_at)
    ));
    if kind == DataKind::Config {
        page.push_str(&format!("\nData:\n{}", String::from_utf8_lossy(&spec.data)));
    }
    page
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn secrets_have_a_driver_and_configs_have_none() {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let object = typed(json!({"ID": "id1", "CreatedAt": "2026-01-01T00:00:00Z",
            "UpdatedAt": "2026-01-01T00:00:57Z", "Spec": {"Name": "db", "Labels": {"a": "1"}}}));
        assert_eq!(
            table::render("", false, &SECRETS, &[row(&object, DataKind::Secret, now)]).unwrap(),
            "ID        NAME      DRIVER    CREATED              UPDATED\n\
             id1       db                  About a minute ago   3 seconds ago\n"
        );
        assert_eq!(
            table::render("", false, &CONFIGS, &[row(&object, DataKind::Config, now)]).unwrap(),
            "ID        NAME      CREATED              UPDATED\n\
             id1       db        About a minute ago   3 seconds ago\n"
        );
    }
}
