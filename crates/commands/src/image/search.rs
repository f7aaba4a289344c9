//! `shoal search`.

use clap::Args;
use shoal_project::text::human;

use crate::{
    error::Result,
    opts::{self, Filter, TableFormat},
    output::{Columns, Row, table},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// Filter output based on conditions provided
    #[arg(short, long, value_name = "filter")]
    filter: Vec<Filter>,
    #[command(flatten)]
    format: TableFormat,
    /// Max number of search results
    #[arg(
        long,
        value_name = "int",
        default_value = "0",
        hide_default_value = true
    )]
    limit: u32,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    #[arg(value_name = "TERM")]
    term: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.searchContext",
    titles: &[
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("StarCount", "STARS"),
        ("IsOfficial", "OFFICIAL"),
        ("IsAutomated", "AUTOMATED"),
    ],
    table: "{{.Name}}\t{{.Description}}\t{{.StarCount}}\t{{.IsOfficial}}",
};

/// The maximum width of a description in the table.
const DESCRIPTION: usize = 45;

pub(crate) async fn search(session: &Session, args: &SearchArgs) -> Result {
    let call = session
        .api
        .search_images(&args.term)
        .query("limit", args.limit.to_string());
    let results = call.filters(&opts::filters(&args.filter)).await?;
    let mark = |is_set| if is_set { "[OK]" } else { "" };
    let rows = results.iter().map(|result| {
        let description = result.description.replace(['\n', '\r'], " ");
        Row::default()
            .with("Name", &result.name)
            .with(
                "Description",
                human::truncated(&description, DESCRIPTION, !args.no_trunc),
            )
            .with("StarCount", result.star_count)
            .with("IsOfficial", mark(result.is_official))
            .with("IsAutomated", mark(result.is_automated))
    });
    let rows: Vec<Row> = rows.collect();
    table::print_whole(&args.format, false, args.no_trunc, &COLUMNS, &rows)
}
