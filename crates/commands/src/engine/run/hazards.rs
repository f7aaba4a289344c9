//! Looks up the facts that only a doubtful plan needs. A routine release makes no request here.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::{Client, Filters},
    wire::ServiceSpec,
};
use shoal_types::anonymous::inherited_prefix;

use super::retry::concurrently;
use crate::engine::{
    error::Result,
    model::{hazard::Hazard, history::History, stack::Stack},
    plan::hazards::{find, view::View},
};

/// A node reports the first file of a volume within about a second.
const REPORT_DELAY: Duration = Duration::from_secs(3);
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Completes `view`, and returns its hazards.
pub(crate) async fn hazards(
    api: &Client,
    stack: &Stack<'_>,
    mut view: View<'_>,
) -> Result<Vec<Hazard>> {
    let at_worst = |view: &View<'_>| {
        find(&View {
            storage: view.storage.filled(),
            ..view.clone()
        })
    };
    if at_worst(&view).is_empty() {
        return Ok(Vec::new());
    }

    let lookups = view.before.iter().map(async |spec| {
        let prefix = inherited_prefix(&spec.labels)?;
        view.storage.slots(&prefix).next()?;
        let declared = tokio::time::timeout(NODE_TIMEOUT, declared_volumes(api, spec)).await;
        Some((prefix, declared.ok()??))
    });
    let declared = concurrently(lookups).await;
    view.storage.declared.extend(declared.into_iter().flatten());

    // The plan is harmless only if a volume is empty, so that report must be recent.
    if at_worst(&view) != find(&view) {
        tokio::time::sleep(REPORT_DELAY).await;
        view.storage.volumes = History::read(api, stack).await?.storage.volumes;
    }
    Ok(find(&view))
}

/// Asks the node of the service's newest container, because the manager may lack the image.
async fn declared_volumes(api: &Client, spec: &ServiceSpec) -> Option<BTreeSet<String>> {
    let tasks = api
        .tasks(&Filters::default().with("service", &spec.name))
        .await
        .ok()?;
    let containers = tasks.iter().filter_map(|task| {
        Some((
            task.created_at,
            &task.status.container_status.as_ref()?.container_id,
        ))
    });
    let (_, id) = containers.filter(|(_, id)| !id.is_empty()).max()?;

    let volumes = api
        .container(id)
        .await
        .ok()?
        .config
        .volumes
        .unwrap_or_default();
    Some(
        volumes
            .keys()
            .map(|path| path.trim_end_matches('/').to_owned())
            .collect(),
    )
}
