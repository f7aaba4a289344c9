//! `shoal plugin …`.

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use shoal_api_types::wire::{Plugin, PluginPrivilege};
use shoal_project::{model::reference::parse, text::human};

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, ListArgs, ObjectFormat},
    output::{
        self, Columns, Row,
        progress::{self, Board},
        table,
    },
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum PluginCommand {
    /// Create a plugin from a directory with config.json and rootfs
    Create {
        /// Accepted for Docker's scripts, without effect
        #[arg(long, hide = true)]
        compress: bool,
        #[arg(value_name = "PLUGIN")]
        plugin: String,
        #[arg(value_name = "DIRECTORY")]
        directory: PathBuf,
    },
    /// Disable a plugin
    Disable {
        /// Disable the plugin even if it is in use
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "PLUGIN")]
        plugin: String,
    },
    /// Enable a plugin
    Enable {
        /// Seconds to wait until the plugin answers
        #[arg(long, value_name = "int", default_value_t = 30)]
        timeout: u32,
        #[arg(value_name = "PLUGIN")]
        plugin: String,
    },
    /// Display detailed information on one or more plugins
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        #[arg(required = true, value_name = "PLUGIN")]
        plugins: Vec<String>,
    },
    /// Install a plugin from a registry
    Install(InstallArgs),
    /// List plugins
    #[command(visible_alias = "list")]
    Ls {
        /// Don't truncate output
        #[arg(long)]
        no_trunc: bool,
        #[command(flatten)]
        args: ListArgs,
    },
    /// Push a plugin to a registry
    Push {
        #[arg(value_name = "PLUGIN")]
        plugin: String,
    },
    /// Remove one or more plugins
    #[command(visible_alias = "remove")]
    Rm {
        /// Remove the plugin even if it is enabled or in use
        #[arg(short, long)]
        force: bool,
        #[arg(required = true, value_name = "PLUGIN")]
        plugins: Vec<String>,
    },
    /// Change the settings of a disabled plugin
    Set {
        #[arg(value_name = "PLUGIN")]
        plugin: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// Upgrade a disabled plugin, and keep its settings and data
    Upgrade(UpgradeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Grant the plugin's privileges without a prompt
    #[arg(long)]
    grant_all_permissions: bool,
    /// Do not ask if REMOTE is another repository than the plugin's
    #[arg(long)]
    skip_remote_check: bool,
    #[arg(value_name = "PLUGIN")]
    plugin: String,
    /// The new version (default: the reference that the plugin was installed from)
    #[arg(value_name = "REMOTE")]
    remote: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// Local name for the plugin
    #[arg(long, value_name = "string")]
    alias: Option<String>,
    /// Do not enable the plugin
    #[arg(long)]
    disable: bool,
    /// Grant the plugin's privileges without a prompt
    #[arg(long)]
    grant_all_permissions: bool,
    #[arg(value_name = "PLUGIN")]
    plugin: String,
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

pub(crate) async fn run(session: &Session, command: PluginCommand) -> Result {
    let api = &session.api;
    match command {
        PluginCommand::Create {
            plugin, directory, ..
        } => create(session, &plugin, directory).await,
        PluginCommand::Push { plugin } => {
            let name = api.plugin(&plugin).await?.name;
            let auth = session.config.registry_auth(&parse(&name)?)?;
            let push = api.push_plugin(&name).registry_auth(Some(&auth));
            progress::stream(push, Board::new(false)).await.map(drop)
        }
        PluginCommand::Upgrade(args) => upgrade(session, &args).await,
        PluginCommand::Disable { force, plugin } => {
            for_each_name(&[plugin], false, |plugin| api.disable_plugin(plugin, force)).await
        }
        PluginCommand::Enable { timeout, plugin } => {
            for_each_name(&[plugin], false, |plugin| {
                api.enable_plugin(plugin, timeout)
            })
            .await
        }
        PluginCommand::Inspect { format, plugins } => {
            inspect::print(&plugins, &format, |plugin| api.plugin(plugin)).await
        }
        PluginCommand::Install(args) => install(session, &args).await,
        PluginCommand::Ls { no_trunc, args } => {
            let plugins = api.plugins(&opts::filters(&args.filter)).await?;
            let rows: Vec<Row> = plugins
                .iter()
                .map(|plugin| row(plugin, !no_trunc))
                .collect();
            let format = session.list_format(&args, "pluginsFormat");
            table::print(&format, args.quiet, &COLUMNS, &rows)
        }
        PluginCommand::Rm { force, plugins } => {
            for_each_name(&plugins, false, |plugin| api.remove_plugin(plugin, force)).await
        }
        PluginCommand::Set { plugin, settings } => Ok(api.set_plugin(&plugin, &settings).await?),
    }
}

async fn install(session: &Session, args: &InstallArgs) -> Result {
    let (api, reference) = (&session.api, parse(&args.plugin)?);
    let name = args.alias.clone().unwrap_or_else(|| {
        let tag = reference.tag().unwrap_or("latest");
        format!("{}:{tag}", reference.familiar_name())
    });
    let auth = session.config.registry_auth(&reference)?;
    let privileges = granted(session, &args.plugin, &auth, args.grant_all_permissions).await?;
    let pull = api.pull_plugin(&args.plugin, &name, &privileges);
    progress::stream(pull.registry_auth(Some(&auth)), Board::new(false)).await?;
    if !args.settings.is_empty()
        && let Err(error) = api.set_plugin(&name, &args.settings).await
    {
        // The corrected command would fail if the plugin stayed installed.
        api.remove_plugin(&name, true).await?;
        return Err(error.into());
    }
    if !args.disable {
        api.enable_plugin(&name, 0).await?;
    }
    output::line(format!("Installed plugin {}", args.plugin))
}

async fn create(session: &Session, name: &str, directory: PathBuf) -> Result {
    for part in ["config.json", "rootfs"] {
        let path = directory.join(part);
        path.metadata().map_err(CliError::path(&path))?;
    }

    let (writer, reader) = tokio::io::duplex(256 << 10);
    let (writer, path) = (tokio_util::io::SyncIoBridge::new(writer), directory.clone());
    let packing = tokio::task::spawn_blocking(move || pack(&path, writer));
    let created = session.api.create_plugin(name).tar(reader).await;
    match packing
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)))
    {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            // The daemon cannot tell an archive that ends between two files from a whole one.
            if created.is_ok() {
                session.api.remove_plugin(name, true).await?;
            }
            Err(CliError::path(&directory)(error))
        }
        _ => created
            .map_err(CliError::from)
            .and_then(|()| output::line(name)),
    }
}

fn pack(directory: &Path, writer: impl io::Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(writer);
    archive.append_path_with_name(directory.join("config.json"), "config.json")?;
    archive.follow_symlinks(false);
    archive.append_dir_all("rootfs", directory.join("rootfs"))?;
    archive.finish()
}

async fn upgrade(session: &Session, args: &UpgradeArgs) -> Result {
    let plugin = session.api.plugin(&args.plugin).await?;
    let (name, old) = (&plugin.name, &plugin.reference);
    if plugin.enabled {
        return Err(CliError::message(format!(
            "plugin {name} is enabled. Disable it first: shoal plugin disable {name}"
        )));
    }
    let remote = args.remote.as_ref().unwrap_or(old);
    if remote.is_empty() {
        return Err(CliError::message(format!(
            "plugin {name} came from no registry. Name the new version: shoal plugin upgrade {name} REMOTE"
        )));
    }

    let reference = parse(remote)?;
    let is_other = parse(old).is_ok_and(|old| old.familiar_name() != reference.familiar_name());
    if is_other
        && !args.skip_remote_check
        && !output::confirm(&format!(
            "{name} was installed from {old}. Replace it with {remote}?"
        ))?
    {
        return Err(CliError::message(
            "Nothing was changed. To skip the prompt, use --skip-remote-check",
        ));
    }

    let auth = session.config.registry_auth(&reference)?;
    let privileges = granted(session, remote, &auth, args.grant_all_permissions).await?;
    let upgrade = session.api.upgrade_plugin(name, remote, &privileges);
    progress::stream(upgrade.registry_auth(Some(&auth)), Board::new(false)).await?;
    output::line(format!("Upgraded plugin {name} to {remote}"))
}

/// Returns the privileges that `remote` needs, or fails if the user refuses them.
async fn granted(
    session: &Session,
    remote: &str,
    auth: &str,
    all: bool,
) -> Result<Vec<PluginPrivilege>> {
    let privileges = session.api.plugin_privileges(remote);
    let privileges = privileges.registry_auth(Some(auth)).await?;
    if !all && !privileges.is_empty() && !grants(remote, &privileges)? {
        return Err(CliError::message(format!(
            "permission denied while installing plugin {remote}; to skip the prompt, use --grant-all-permissions"
        )));
    }
    Ok(privileges)
}

fn grants(plugin: &str, privileges: &[PluginPrivilege]) -> Result<bool> {
    output::line(format!(
        "Plugin {plugin:?} is requesting the following privileges:"
    ))?;
    for privilege in privileges {
        // The plugin's author chooses the values, so they must not control the terminal.
        let values = privilege.value.join(" ");
        output::line(format!(
            " - {}: [{}]",
            privilege.name,
            values.escape_debug()
        ))?;
    }
    output::confirm("Do you grant the above permissions?")
}

const COLUMNS: Columns = Columns {
    kind: "*plugin.pluginContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("Enabled", "ENABLED"),
        ("PluginReference", "IMAGE"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Description}}\t{{.Enabled}}",
};

fn row(plugin: &Plugin, truncate: bool) -> Row {
    let description = plugin.config.description.replace(char::is_control, "");
    Row::default()
        .with("ID", human::id(&plugin.id, truncate))
        .with("Name", &plugin.name)
        .with("Description", human::truncated(&description, 45, truncate))
        .with_value("Enabled", plugin.enabled)
        .with("PluginReference", &plugin.reference)
}
