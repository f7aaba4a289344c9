//! Explains why a deployment has stopped printing. Any of its requests may wait for a stalled disk.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use shoal_api_types::{
    client::{Client, Filters},
    wire::Node,
};
use shoal_project::text::printable::one_line;
use tokio::time::{sleep, timeout};

use crate::output;

/// A deployment that prints at least this often sends no additional request.
const INTERVAL: Duration = Duration::from_secs(10);

/// Prints each likely cause once. Runs until it is dropped.
pub(super) async fn explain(api: &Client) -> Infallible {
    let (api, mut shown) = (api.clone().on_warning(|_| {}), BTreeSet::new());
    loop {
        sleep(INTERVAL).await;
        if output::take_has_printed() {
            continue;
        }

        // A deploy token may list the nodes, but not their problems.
        let causes = match timeout(INTERVAL, api.nodes(&Filters::default())).await {
            Ok(nodes) => nodes.iter().flatten().filter_map(sickness).collect(),
            Err(_) if output::take_has_printed() => continue,
            Err(_) => vec![format!("{} is slow to answer", api.endpoint())],
        };
        for cause in causes {
            if shown.insert(cause.clone()) {
                output::note(format!("Still waiting; {}", one_line(&cause)));
            }
        }
    }
}

fn sickness(node: &Node) -> Option<String> {
    Some(format!(
        "node {} is sick: {}",
        node.name(),
        node.sickness()?
    ))
}
