//! The flags that select the output format.

use clap::Args;

use super::Filter;

// These structs have no doc comments, because clap would use them as the help text of each command.

#[derive(Debug, Args, derive_more::Deref)]
pub(crate) struct TableFormat {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string", default_value = "")]
    #[deref(forward)]
    format: String,
}

#[derive(Debug, Args, derive_more::Deref)]
pub(crate) struct ObjectFormat {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string", default_value = "")]
    #[deref(forward)]
    format: String,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Filter the output by a condition (KEY=VALUE)
    #[arg(short, long, value_name = "filter")]
    pub(crate) filter: Vec<Filter>,
    #[command(flatten)]
    pub(crate) format: TableFormat,
    /// Only display IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
}
