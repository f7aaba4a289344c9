//! `shoal backup include` and `shoal backup exclude`.

use clap::Args;
use shoal_api_types::{client::Client, wire::BackupRuleChange};

use crate::{error::Result, output};

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    /// Remove the rules for these names, so that the default applies again
    #[arg(long)]
    reset: bool,
    /// An absolute host path, a volume, a service, a stack or a container
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

pub(super) async fn set(api: &Client, args: RuleArgs, is_included: bool) -> Result {
    let change = BackupRuleChange {
        names: args.names,
        include: (!args.reset).then_some(is_included),
    };
    let overview = api.set_backup_rules(&change).await?;

    change.names.iter().try_for_each(output::line)?;
    super::warn_of_uncovered(&overview);
    Ok(())
}
