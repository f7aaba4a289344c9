//! Turns `x-error-pages` and `x-auto-rollback` into labels of the routed services. Labels replace
//! no task, and a rollback restores them.

use std::{fs::File, io::Read as _, path::Path};

use shoal_api_types::{
    convert::{options, traefik},
    wire::Map,
};
use shoal_compose::{Loaded, error::lower_os};
use shoal_types::spec::pages;

use super::labels::has_routes;
use crate::{error::Result, model::existing::Cluster};

pub(crate) const PAGES: &str = "x-error-pages";
pub(crate) const ROLLBACK: &str = "x-auto-rollback";
/// The most bytes in the pages of all services. They must fit in the deployment's record.
const MAX_TOTAL: usize = 512 << 10;

pub(crate) fn apply(loaded: &mut Loaded, cluster: Cluster) {
    let mut labels = read_pages(loaded);
    let bytes: usize = labels.values().map(String::len).sum();
    let rule = loaded.project.auto_rollback.label();
    let used = [(PAGES, bytes > 0), (ROLLBACK, rule.is_some())];
    labels.extend(rule.map(|rule| (options::AUTO_ROLLBACK.to_owned(), rule)));

    let mut routed = 0;
    for service in loaded.project.services.0.values_mut() {
        if has_routes(service)
            || (cluster.reads_traefik_labels && traefik::has_any(&service.deploy.labels))
        {
            routed += 1;
            for (label, value) in labels.clone() {
                service.deploy.labels.entry(label).or_insert(value);
            }
        }
    }

    for (key, is_used) in used {
        if is_used && routed == 0 {
            loaded
                .report
                .warning_at(&[key], "has no effect, because no service has x-routes");
        }
    }
    if bytes * routed > MAX_TOTAL {
        let most = (MAX_TOTAL / routed) >> 10;
        let message = format!(
            "with {routed} routed services, the pages must have at most {most} KiB together"
        );
        loaded.report.problem(&[PAGES], message);
    }
}

fn read_pages(loaded: &mut Loaded) -> Map {
    let mut labels = Map::new();
    for (name, file) in &loaded.project.error_pages {
        match read_page(&loaded.directory.join(file)) {
            Ok(html) => {
                labels.insert(format!("{}{name}", pages::PREFIX), html);
            }
            Err(why) => loaded.report.problem(
                &[PAGES, name.as_str()],
                format!("failed to read {file:?}: {why}"),
            ),
        }
    }

    if let Some((name, why)) = pages::fault(&labels) {
        loaded.report.problem(&[PAGES, name], why);
        return Map::new();
    }
    labels
}

fn read_page(path: &Path) -> Result<String, String> {
    // Opening a named pipe would block.
    if !path.metadata().map_err(|error| lower_os(&error))?.is_file() {
        return Err("it is not a regular file".to_owned());
    }

    let mut data = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(pages::MAX_BYTES as u64 + 1)
                .read_to_end(&mut data)
        })
        .map_err(|error| lower_os(&error))?;
    if data.len() > pages::MAX_BYTES {
        return Err(format!("it is larger than {} KiB", pages::MAX_BYTES >> 10));
    }
    String::from_utf8(data).map_err(|_| "it is not UTF-8 text".to_owned())
}
