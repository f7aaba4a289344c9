//! `shoal plugin …`.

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
    /// Disable a plugin
    Disable {
        /// Disable the plugin even if it has volumes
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
    /// Install a volume plugin from a registry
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
    /// Remove one or more plugins
    #[command(visible_alias = "remove")]
    Rm {
        /// Remove the plugin even if it is enabled or has volumes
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
    let privileges = api
        .plugin_privileges(&args.plugin)
        .registry_auth(Some(&auth))
        .await?;
    if !args.grant_all_permissions && !privileges.is_empty() && !grants(&args.plugin, &privileges)?
    {
        return Err(CliError::message(format!(
            "permission denied while installing plugin {}; to skip the prompt, use --grant-all-permissions",
            args.plugin
        )));
    }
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
