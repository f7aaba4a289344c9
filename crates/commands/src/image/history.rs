//! `shoal image history`.

use clap::Args;
use jiff::Timestamp;
use shoal_project::text::human;

use crate::{
    error::Result,
    opts::TableFormat,
    output::{Columns, Row, table},
    session::Session,
    time::display_zone,
};

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    format: TableFormat,
    /// Print sizes and dates in human readable format (default true)
    #[arg(short = 'H', long, value_name = "bool")]
    human: Option<bool>,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only show image IDs
    #[arg(short, long)]
    quiet: bool,
    #[arg(value_name = "IMAGE")]
    image: String,
}

const HISTORY: Columns = Columns {
    kind: "*image.historyContext",
    titles: &[
        ("ID", "IMAGE"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("CreatedBy", "CREATED BY"),
        ("Size", "SIZE"),
        ("Comment", "COMMENT"),
    ],
    table: "{{.ID}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Size}}\t{{.Comment}}",
};

const HISTORY_EXACT: Columns = Columns {
    table: "{{.ID}}\t{{.CreatedAt}}\t{{.CreatedBy}}\t{{.Size}}\t{{.Comment}}",
    ..HISTORY
};

/// 2000-01-01. Earlier creation times come from reproducible builds and are not shown.
const EPOCH: i64 = 946_684_800;

pub(super) async fn history(session: &Session, args: &HistoryArgs) -> Result {
    let layers = session.api.image_history(&args.image).await?;
    let readable = args.human.unwrap_or(true);
    let now = Timestamp::now();
    let rows: Vec<Row> = layers
        .iter()
        .map(|layer| {
            let created = human::unix(layer.created);
            let at = created.map_or_else(String::new, |time| {
                human::with_offset(time, display_zone(), "%Y-%m-%dT%H:%M:%S")
            });
            let since = match layer.created {
                _ if !readable => at.clone(),
                ..=EPOCH => "N/A".into(),
                _ => human::ago(created, now),
            };
            let size = if readable {
                human::size(layer.size, 3)
            } else {
                layer.size.to_string()
            };
            let command = layer.created_by.replace('\t', " ");
            Row::default()
                .with("ID", human::id(&layer.id, !args.no_trunc))
                .with("CreatedSince", since)
                .with("CreatedAt", at)
                .with("CreatedBy", human::truncated(&command, 45, !args.no_trunc))
                .with("Size", size)
                .with("Comment", &layer.comment)
        })
        .collect();
    let columns = if readable { &HISTORY } else { &HISTORY_EXACT };
    table::print_whole(&args.format, args.quiet, args.no_trunc, columns, &rows)
}
