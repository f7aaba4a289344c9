//! `shoal search`.

use clap::Args;

use crate::{
    api::Request,
    error::Result,
    json::text,
    opts::{Filter, Filters, TableFormat},
    output::{Columns, Row, human, table},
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
    #[arg(hide = true, value_name = "TERM")]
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

/// Characters of a description in a table.
const DESCRIPTION: usize = 45;

pub(crate) async fn search(session: &Session, args: &SearchArgs) -> Result {
    let request = Request::get(&["images", "search"])
        .query("term", args.term.as_str())
        .query("limit", args.limit.to_string())
        .filters(&Filters::new(&args.filter));
    let found = session.api.list(request).await?;
    let rows: Vec<Row> = found
        .iter()
        .map(|found| {
            let mark = |key: &str| {
                let is_so = found[key].as_bool().unwrap_or(false);
                if is_so { "[OK]" } else { "" }
            };
            let description = text(found, "/description").replace(['\n', '\r'], " ");
            let description = if args.no_trunc {
                description
            } else {
                human::ellipsis(&description, DESCRIPTION)
            };
            let stars = found["star_count"].as_i64().unwrap_or(0);
            Row::new([
                ("Name", text(found, "/name").into()),
                ("Description", description.into()),
                ("StarCount", stars.to_string().into()),
                ("IsOfficial", mark("is_official").into()),
                ("IsAutomated", mark("is_automated").into()),
            ])
        })
        .collect();
    table::print_whole(&args.format, false, args.no_trunc, &COLUMNS, &rows)
}
