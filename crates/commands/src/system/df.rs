//! `shoal system df`: what images, containers and volumes take on the disk.

use clap::Args;
use jiff::Timestamp;
use serde_json::Value;

use crate::{
    api::Request,
    container,
    error::{CliError, Result},
    image,
    json::text,
    opts::TableFormat,
    output::{self, Columns, Row, human, table},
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

pub(super) async fn run(session: &Session, args: &DfArgs) -> Result {
    if args.verbose && !args.format.is_empty() {
        let message = "--verbose has a form of its own: leave --format out";
        return Err(CliError::message(message));
    }
    let usage = session.api.json(Request::get(&["system", "df"])).await?;
    if args.verbose {
        return output::write(details(&usage, Timestamp::now())?);
    }
    table::print(&args.format, false, &COLUMNS, &summary(&usage))
}

/// Of a kind of thing: how many there are and are in use, and the bytes of both.
#[derive(Default)]
struct Sum {
    total: usize,
    active: usize,
    bytes: i64,
    active_bytes: i64,
}

impl Sum {
    /// `measure` gives the bytes of a thing, and whether it is in use.
    fn of(things: &Value, measure: impl Fn(&Value) -> (i64, bool)) -> Self {
        let mut sum = Self::default();
        for (bytes, active) in things.as_array().into_iter().flatten().map(measure) {
            // -1 stands for what is not known.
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
        Row::new([
            ("Type", kind.into()),
            ("TotalCount", self.total.to_string().into()),
            ("Active", self.active.to_string().into()),
            ("Size", size(self.bytes).into()),
            ("Reclaimable", reclaimable.into()),
        ])
    }
}

#[expect(clippy::cast_precision_loss, reason = "four digits are shown")]
fn size(bytes: i64) -> String {
    human::size(bytes as f64, 4)
}

fn count(value: &Value) -> i64 {
    value.as_i64().unwrap_or(-1)
}

fn summary(usage: &Value) -> Vec<Row> {
    let images = Sum::of(&usage["Images"], |image| {
        let own = count(&image["Size"]) - count(&image["SharedSize"]).max(0);
        (own, count(&image["Containers"]) > 0)
    });
    // Layers that several images have are there once. Who shares which is not told: the largest share in use stays for sure.
    let all = usage["Images"].as_array().into_iter().flatten();
    let used = all.filter(|image| count(&image["Containers"]) > 0);
    let shared = used
        .map(|image| count(&image["SharedSize"]))
        .fold(0, i64::max);
    let bytes = count(&usage["LayersSize"]).max(0);
    let images = Sum {
        bytes,
        active_bytes: bytes.min(images.active_bytes + shared),
        ..images
    };
    let containers = Sum::of(&usage["Containers"], |container| {
        let active = ["running", "paused", "restarting"].contains(&text(container, "/State"));
        (count(&container["SizeRw"]), active)
    });
    let volumes = Sum::of(&usage["Volumes"], |volume| {
        let usage = &volume["UsageData"];
        (count(&usage["Size"]), count(&usage["RefCount"]) > 0)
    });
    let cache = Sum::of(&usage["BuildCache"], |cache| {
        // What an image has too is counted there.
        let own = if cache["Shared"] == true {
            0
        } else {
            count(&cache["Size"])
        };
        (own, cache["InUse"] == true)
    });
    vec![
        images.row("Images"),
        containers.row("Containers"),
        volumes.row("Local Volumes"),
        cache.row("Build Cache"),
    ]
}

fn details(usage: &Value, now: Timestamp) -> Result<String> {
    let all = |key: &str| usage[key].as_array().into_iter().flatten();
    let images = all("Images").flat_map(|image| image::rows(image, false, true, now));
    let containers = all("Containers").map(|container| {
        // Only what it takes beside its image.
        let mut container = container.clone();
        container["SizeRootFs"] = Value::Null;
        container::row(&container, true, now)
    });
    let volumes = all("Volumes").map(volume::row);
    let cache = all("BuildCache").map(|kept| {
        Row::new([
            ("ID", text(kept, "/ID").into()),
            ("CacheType", text(kept, "/Type").into()),
            ("Size", size(count(&kept["Size"])).into()),
            ("CreatedSince", human::ago(&kept["CreatedAt"], now).into()),
            ("LastUsedSince", human::ago(&kept["LastUsedAt"], now).into()),
            ("UsageCount", count(&kept["UsageCount"]).max(0).into()),
            ("Shared", (kept["Shared"] == true).into()),
        ])
    });
    let cached = size(
        all("BuildCache")
            .map(|kept| count(&kept["Size"]).max(0))
            .sum(),
    );
    let table =
        |columns, rows: Vec<Row>| table::fitted("", false, columns, &rows, output::columns());
    Ok(format!(
        "Images space usage:\n\n{}\nContainers space usage:\n\n{}\nLocal Volumes space usage:\n\n{}\n\
         Build cache usage: {cached}\n\n{}",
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

    #[test]
    fn shared_layers_count_once_and_what_is_in_use_cannot_be_had_back() {
        let image = |size, shared, containers| json!({"Size": size, "SharedSize": shared, "Containers": containers});
        let usage = json!({
            "LayersSize": 5000,
            "Images": [image(3000, 1000, 2), image(3000, 1000, 0)],
            "Containers": [{"State": "running", "SizeRw": 10}, {"State": "exited", "SizeRw": 30}],
            "Volumes": [{"UsageData": {"Size": -1, "RefCount": 1}}, {"UsageData": {"Size": 7, "RefCount": 0}}],
            "BuildCache": [{"Size": 9, "Shared": true}],
        });
        assert_eq!(
            table::render("", false, &COLUMNS, &summary(&usage)).unwrap(),
            "TYPE            TOTAL     ACTIVE    SIZE      RECLAIMABLE\n\
             Images          2         1         5kB       2kB (40%)\n\
             Containers      2         1         40B       30B (75%)\n\
             Local Volumes   2         1         7B        7B (100%)\n\
             Build Cache     1         0         0B        0B\n"
        );
    }
}
