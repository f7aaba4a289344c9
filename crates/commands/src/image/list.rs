//! `shoal image ls`.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::wire::ImageSummary;
use shoal_project::{model::reference::Reference, text::human};

use crate::{
    error::Result,
    opts,
    output::{Columns, Row, table},
    session::Session,
    time::display_zone,
};

#[derive(Debug, Args)]
pub(crate) struct ImagesArgs {
    /// Show all images (default hides intermediate images)
    #[arg(short, long)]
    all: bool,
    /// Show digests
    #[arg(long)]
    digests: bool,
    #[command(flatten)]
    list: opts::ListArgs,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
}

pub(crate) const COLUMNS: Columns = Columns {
    kind: "*formatter.imageContext",
    titles: &[
        ("ID", "IMAGE ID"),
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("Digest", "DIGEST"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Size", "SIZE"),
        ("Containers", "CONTAINERS"),
        ("VirtualSize", "SIZE"),
        ("SharedSize", "SHARED SIZE"),
        ("UniqueSize", "UNIQUE SIZE"),
    ],
    table: "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{if .CreatedSince}}{{.CreatedSince}}{{else}}N/A{{end}}\t{{.Size}}",
};

const COLUMNS_WITH_DIGEST: Columns = Columns {
    table: "{{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{if .CreatedSince}}{{.CreatedSince}}{{else}}N/A{{end}}\t{{.Size}}",
    ..COLUMNS
};

pub(super) async fn ls(session: &Session, args: &ImagesArgs) -> Result {
    let mut filters = opts::filters(&args.list.filter);
    if let Some(reference) = &args.reference {
        filters.add("reference", reference);
    }
    let images = session.api.images(&filters).flag("all", args.all).await?;
    if !args.list.quiet && args.list.format.is_empty() {
        let advice = "Each node has its own images.";
        crate::one_node::note(&session.api, "the images", advice).await;
    }
    let format = session.list_format(&args.list, "imagesFormat");
    let digests = args.digests || format.contains("{{.Digest}}");
    let now = Timestamp::now();
    let rows: Vec<Row> = images
        .iter()
        .flat_map(|image| rows(image, digests, !args.no_trunc, now))
        .collect();
    let columns = if args.digests {
        &COLUMNS_WITH_DIGEST
    } else {
        &COLUMNS
    };
    // A shortened digest is useless.
    let no_trunc = args.no_trunc || args.digests;
    table::print_whole(&format, args.list.quiet, no_trunc, columns, &rows)
}

/// Returns one row per name of an image, or one `<none>` row if it has no name.
pub(crate) fn rows(
    image: &ImageSummary,
    digests: bool,
    truncate: bool,
    now: Timestamp,
) -> Vec<Row> {
    const NONE: &str = "<none>";
    let [tagged, pinned] = [&image.repo_tags, &image.repo_digests].map(|names| {
        let references = names.iter().filter_map(|name| Reference::parse(name).ok());
        references.collect::<Vec<_>>()
    });
    let digest = |reference: &Reference| {
        reference
            .digest()
            .filter(|_| digests)
            .map(ToString::to_string)
    };
    let mut lines: Vec<[String; 3]> = Vec::new();
    for reference in &tagged {
        let same_name = pinned
            .iter()
            .filter(|other| other.name() == reference.name());
        let mut shown: Vec<String> = same_name.filter_map(digest).collect();
        if shown.is_empty() {
            shown.push(NONE.into());
        }
        let tag = reference.tag().unwrap_or(NONE);
        for digest in shown {
            lines.push([reference.familiar_name(), tag.into(), digest]);
        }
    }
    for reference in &pinned {
        let line = [
            reference.familiar_name(),
            NONE.into(),
            digest(reference).unwrap_or_else(|| NONE.into()),
        ];
        if !lines
            .iter()
            .any(|known| *known == line || (known[0] == line[0] && known[1] != NONE))
        {
            lines.push(line);
        }
    }
    if lines.is_empty() {
        lines.push([NONE; 3].map(str::to_owned));
    }
    lines
        .into_iter()
        .map(|line| row(image, line, truncate, now))
        .collect()
}

fn row(
    image: &ImageSummary,
    [name, tag, digest]: [String; 3],
    truncate: bool,
    now: Timestamp,
) -> Row {
    let (size, shared, created) = (image.size, image.shared_size, human::unix(image.created));
    let unique = if size < 0 || shared < 0 {
        -1
    } else {
        size - shared
    };
    let precise = |bytes| human::if_known(bytes, |bytes| human::size(bytes, 4));
    Row::default()
        .with("ID", human::id(&image.id, truncate))
        .with("Repository", name)
        .with("Tag", tag)
        .with("Digest", digest)
        .with("CreatedSince", human::ago(created, now))
        .with("CreatedAt", human::go_time(created, display_zone()))
        .with("Size", human::size(size.max(0), 3))
        .with(
            "Containers",
            human::if_known(image.containers, |count| count.to_string()),
        )
        .with("VirtualSize", human::size(size.max(0), 4))
        .with("SharedSize", precise(shared))
        .with("UniqueSize", precise(unique))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::table;

    #[test]
    fn an_image_has_a_line_for_each_name() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let created = 1_767_225_600;
        let images = [
            json!({"Id": "sha256:0123456789abcdef", "Created": created, "Size": 7_833_600,
                   "RepoTags": ["alpine:3", "r.io/a:1"], "RepoDigests": [format!("alpine@{digest}")]}),
            json!({"Id": "sha256:fedcba9876543210", "Created": created, "Size": 10, "RepoTags": [], "RepoDigests": []}),
        ]
        .map(crate::json::typed);
        let shown: Vec<Row> = images
            .iter()
            .flat_map(|i| rows(i, false, true, now))
            .collect();
        assert_eq!(
            table::render("", false, &COLUMNS, &shown).unwrap(),
            "REPOSITORY   TAG       IMAGE ID       CREATED        SIZE\n\
             alpine       3         0123456789ab   24 hours ago   7.83MB\n\
             r.io/a       1         0123456789ab   24 hours ago   7.83MB\n\
             <none>       <none>    fedcba987654   24 hours ago   10B\n"
        );
        let with: Vec<Row> = rows(&images[0], true, true, now);
        let text = table::render("{{.Repository}} {{.Digest}}", false, &COLUMNS, &with).unwrap();
        assert_eq!(text, format!("alpine {digest}\nr.io/a <none>\n"));
    }
}
