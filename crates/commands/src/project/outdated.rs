//! `shoal project outdated`.

use clap::Args;
use shoal_api_types::wire::{ImageState, ImageStatus};
use shoal_project::{ops::images, plan};
use shoal_types::image::{digest_of, tag_of};

use super::Project;
use crate::{
    error::Result,
    opts::TableFormat,
    output::{self, Columns, Row, table},
};

#[derive(Debug, Args)]
pub(crate) struct OutdatedArgs {
    #[command(flatten)]
    format: TableFormat,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.outdatedContext",
    titles: &[
        ("Service", "SERVICE"),
        ("Image", "IMAGE"),
        ("Deployed", "DEPLOYED"),
        ("DeployedDigest", "DEPLOYED"),
        ("Newest", "NEWEST"),
        ("NewestDigest", "NEWEST"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("Error", "ERROR"),
    ],
    table: "{{.Service}}\t{{.Image}}\t{{.Deployed}}\t{{.Newest}}\t{{.Status}}",
};

pub(super) async fn run(project: &Project<'_>, args: &OutdatedArgs) -> Result {
    let images = images::look_up(&project.session.api, &project.name).await?;
    if images.is_empty() {
        return Err(project.not_deployed());
    }

    let rows: Vec<Row> = images.iter().map(|image| row(project, image)).collect();
    table::print(&args.format, false, &COLUMNS, &rows)?;
    if args.format.is_empty()
        && images
            .iter()
            .any(|image| image.state == ImageState::Outdated && !image.is_excluded)
    {
        output::note(format!(
            "To deploy the new images now, run: shoal deploy --update-images -p {}",
            project.name
        ));
    }
    plan::images::check_answers(&images)
}

fn row(project: &Project<'_>, image: &ImageStatus) -> Row {
    let [deployed, newest] =
        [&image.image, &image.newest].map(|name| digest_of(name).unwrap_or_default());
    let short = |digest: &str| format!("{:.12}", digest.trim_start_matches("sha256:"));
    Row::default()
        .with("Service", project.short_name(&image.service))
        .with("Image", tag_of(&image.image))
        .with("Deployed", short(deployed))
        .with("DeployedDigest", deployed)
        .with("Newest", short(newest))
        .with("NewestDigest", newest)
        .with("State", &image.state)
        .with("Status", images::describe(image))
        .with("Error", &image.error)
}
