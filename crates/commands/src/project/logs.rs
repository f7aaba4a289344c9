//! `project logs`: the output of a project's services, merged by time.

use clap::Args;
use shoal_api_types::{client::LogSearch, wire::LogEntry};

use super::Project;
use crate::{
    error::Result,
    log_search::{self, Filter, Format},
};

#[derive(Debug, Args)]
pub(super) struct LogsArgs {
    /// Follow log output
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
    #[command(flatten)]
    filter: Filter,
    /// Show only the replica with this number
    #[arg(long, value_name = "int")]
    index: Option<u64>,
    /// Accepted for compatibility with Compose
    #[arg(long = "no-color", hide = true)]
    _no_color: bool,
    /// Print log lines without the service's name
    #[arg(long)]
    no_log_prefix: bool,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    #[arg(value_name = "SERVICE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    services: Vec<String>,
}

pub(super) async fn run(project: &Project<'_>, args: &LogsArgs) -> Result {
    let search = LogSearch {
        stack: project.name.clone(),
        services: args.services.clone(),
        replica: args.index.map(|n| n.to_string()).unwrap_or_default(),
        follow: args.follow,
        ..args.filter.search(args.follow)?
    };

    let mut width = 0;
    let mut prefix = |entry: &LogEntry| {
        if args.no_log_prefix {
            return String::new();
        }
        let name = match entry.replica {
            0 => format!("{}@{}", entry.service, entry.node),
            replica => format!("{}.{replica}", entry.service),
        };
        // The long name of a job must not push all later lines aside.
        if entry.replica > 0 {
            width = name.len().max(width);
        }
        format!("{name:width$} | ")
    };

    let format = Format {
        timestamps: args.timestamps,
        splits_streams: false,
        prefix: &mut prefix,
    };
    log_search::print(&project.session.api, search, format).await
}
