//! `shoal system df`: the disk usage of images, containers, volumes, the build cache and logs.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::wire::DiskUsage;
use shoal_project::text::human;

use crate::{
    container,
    error::{CliError, Result},
    image, one_node,
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
    volume,
};

#[derive(Debug, Args)]
pub(crate) struct DfArgs {
    #[command(flatten)]
    format: TableFormat,
    /// Show detailed information on space usage
    #[arg(short, long)]
    verbose: bool,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.diskUsageImagesContext",
    titles: &[
        ("Type", "TYPE"),
        ("TotalCount", "TOTAL"),
        ("Active", "ACTIVE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
    ],
    table: "{{.Type}}\t{{.TotalCount}}\t{{.Active}}\t{{.Size}}\t{{.Reclaimable}}",
};

const IMAGES: Columns = Columns {
    table: "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{if .CreatedSince}}{{.CreatedSince}}{{else}}N/A{{end}}\t{{.Size}}\t{{.SharedSize}}\t{{.UniqueSize}}\t{{.Containers}}",
    ..image::COLUMNS
};

const CONTAINERS: Columns = Columns {
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.LocalVolumes}}\t{{.Size}}\t{{.RunningFor}}\t{{.Status}}\t{{.Names}}",
    ..container::COLUMNS
};

const VOLUMES: Columns = Columns {
    table: "{{.Name}}\t{{.Links}}\t{{.Size}}",
    ..volume::COLUMNS
};

const BUILD_CACHE: Columns = Columns {
    kind: "*formatter.buildCacheContext",
    titles: &[
        ("ID", "CACHE ID"),
        ("CacheType", "CACHE TYPE"),
        ("Size", "SIZE"),
        ("CreatedSince", "CREATED"),
        ("LastUsedSince", "LAST USED"),
        ("UsageCount", "USAGE"),
        ("Shared", "SHARED"),
    ],
    table: "{{.ID}}\t{{.CacheType}}\t{{.Size}}\t{{.CreatedSince}}\t{{.LastUsedSince}}\t{{.UsageCount}}\t{{.Shared}}",
};

const LOGS: Columns = Columns {
    kind: "*formatter.logContext",
    titles: &[("Name", "NAME"), ("Size", "SIZE")],
    table: "{{.Name}}\t{{.Size}}",
};

pub(super) async fn run(session: &Session, args: &DfArgs) -> Result {
    if args.verbose && !args.format.is_empty() {
        let message = "--verbose cannot be combined with --format";
        return Err(CliError::message(message));
    }
    let usage = session.api.disk_usage().flag("logs", true).await?;
    one_node::note(
        &session.api,
        "the disk",
        "For the others, run it there, or see: shoal top",
    )
    .await;
    if args.verbose {
        return output::write(details(usage, Timestamp::now())?);
    }
    table::print(&args.format, false, &COLUMNS, &summary(&usage))
}

/// The number and size of all objects of one kind, and of those in use.
#[derive(Default)]
struct Sum {
    total: usize,
    active: usize,
    bytes: i64,
    active_bytes: i64,
}

impl Sum {
    /// `measure` returns an object's size, and whether it is in use.
    fn of<T>(objects: &Option<Vec<T>>, measure: impl Fn(&T) -> (i64, bool)) -> Self {
        let mut sum = Self::default();
        for (bytes, active) in objects.iter().flatten().map(measure) {
            // -1 means unknown.
            let bytes = bytes.max(0);
            sum.total += 1;
            sum.bytes += bytes;
            if active {
                sum.active += 1;
                sum.active_bytes += bytes;
            }
        }
        sum
    }

    fn row(&self, kind: &str) -> Row {
        let free = self.bytes - self.active_bytes;
        let mut reclaimable = size(free);
        if self.bytes > 0 {
            reclaimable.push_str(&format!(" ({}%)", free * 100 / self.bytes));
        }
        Row::default()
            .with("Type", kind)
            .with("TotalCount", self.total)
            .with("Active", self.active)
            .with("Size", size(self.bytes))
            .with("Reclaimable", reclaimable)
    }
}

fn size(bytes: i64) -> String {
    human::size(bytes, 4)
}

fn summary(usage: &DiskUsage) -> Vec<Row> {
    let images = Sum::of(&usage.images, |image| {
        (image.size - image.shared_size.max(0), image.containers > 0)
    });
    // Shared layers are stored once. The API does not say which images share them, so the largest share in use is a lower bound.
    let used = usage
        .images
        .iter()
        .flatten()
        .filter(|image| image.containers > 0);
    let shared = used.map(|image| image.shared_size).fold(0, i64::max);
    let bytes = usage.layers_size.max(0);
    let images = Sum {
        bytes,
        active_bytes: bytes.min(images.active_bytes + shared),
        ..images
    };
    let containers = Sum::of(&usage.containers, |container| {
        (container.size_rw, container.state.is_active())
    });
    let volumes = Sum::of(&usage.volumes, |volume| {
        let usage = volume.usage.clone().unwrap_or_default();
        (usage.size, usage.ref_count > 0)
    });
    // A cache entry that is shared with an image is counted under images.
    let cache = Sum::of(&usage.build_cache, |entry| {
        (if entry.shared { 0 } else { entry.size }, entry.in_use)
    });
    let mut rows = vec![
        images.row("Images"),
        containers.row("Containers"),
        volumes.row("Local Volumes"),
        cache.row("Build Cache"),
    ];
    // Docker does not measure them.
    if usage.logs.is_some() {
        rows.push(Sum::of(&usage.logs, |log| (log.size, log.active)).row("Logs"));
    }
    rows
}

fn details(usage: DiskUsage, now: Timestamp) -> Result<String> {
    let images = usage
        .images
        .iter()
        .flatten()
        .flat_map(|image| image::rows(image, false, true, now));
    let containers = usage.containers.into_iter().flatten().map(|mut container| {
        // Show only the size of the writable layer.
        container.size_root_fs = 0;
        container::row(&container, true, now)
    });
    let volumes = usage.volumes.iter().flatten().map(volume::row);
    let entries = usage.build_cache.unwrap_or_default();
    let ago = |time: &str| human::ago(time.parse().ok(), now);
    let cache = entries.iter().map(|entry| {
        Row::default()
            .with("ID", &entry.id)
            .with("CacheType", &entry.kind)
            .with("Size", size(entry.size))
            .with("CreatedSince", ago(&entry.created_at))
            .with("LastUsedSince", ago(&entry.last_used_at))
            .with("UsageCount", entry.usage_count)
            .with("Shared", entry.shared)
    });
    let cached = size(entries.iter().map(|entry| entry.size.max(0)).sum());
    let table =
        |columns, rows: Vec<Row>| table::fitted("", false, columns, &rows, output::columns());
    let mut logs = String::new();
    if let Some(all) = &usage.logs {
        let rows = all.iter().map(|log| {
            Row::default()
                .with("Name", &log.name)
                .with("Size", size(log.size))
        });
        logs = format!("\nLogs space usage:\n\n{}", table(&LOGS, rows.collect())?);
    }
    Ok(format!(
        "Images space usage:\n\n{}\nContainers space usage:\n\n{}\nLocal Volumes space usage:\n\n{}\n\
         Build cache usage: {cached}\n\n{}{logs}",
        table(&IMAGES, images.collect())?,
        table(&CONTAINERS, containers.collect())?,
        table(&VOLUMES, volumes.collect())?,
        table(&BUILD_CACHE, cache.collect())?,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::table;

    #[test]
    fn shared_layers_count_once_and_used_space_is_not_reclaimable() {
        let image = |size, shared, containers| json!({"Size": size, "SharedSize": shared, "Containers": containers});
        let usage = json!({
            "LayersSize": 5000,
            "Images": [image(3000, 1000, 2), image(3000, 1000, 0)],
            "Containers": [{"State": "running", "SizeRw": 10}, {"State": "exited", "SizeRw": 30}],
            "Volumes": [{"UsageData": {"Size": -1, "RefCount": 1}}, {"UsageData": {"Size": 7, "RefCount": 0}}],
            "BuildCache": [{"Size": 9, "Shared": true}],
        });
        assert_eq!(
            table::render("", false, &COLUMNS, &summary(&crate::json::typed(usage))).unwrap(),
            "TYPE            TOTAL     ACTIVE    SIZE      RECLAIMABLE\n\
             Images          2         1         5kB       2kB (40%)\n\
             Containers      2         1         40B       30B (75%)\n\
             Local Volumes   2         1         7B        7B (100%)\n\
             Build Cache     1         0         0B        0B\n"
        );
    }
}
