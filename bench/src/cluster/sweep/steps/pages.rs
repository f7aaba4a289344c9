//! The views of `shoal web`.

use crate::cluster::sweep::step::{Step, command, page, stream};

/// Confirms a change that does no harm, and prints the ID of its operation.
const OPERATION: &str = r#"form='action=maintenance-on&target=site2'
    plan=$(submit "$form" | sed -n 's/.*name="plan" value="\([^"]*\)".*/\1/p')
    submit "$form&plan=$plan" | grep -o 'item=[0-9a-f]*'"#;

pub(super) fn views() -> Vec<Step> {
    vec![
        command("web", "").until("http://"),
        page("", ""),
        page("problems", ""),
        page("projects", "").prints("site3"),
        page("project", "name=shop").prints("worker3"),
        page("deployments", "name=shop"),
        page("requests", "name=shop"),
        page("project-logs", "name=shop"),
        stream("project-logs", "name=shop").until("last line"),
        page("services", "").prints("worker3"),
        page("service", "name=shop_web"),
        page("logs", "name=shop_web"),
        stream("logs", "name=shop_web").until("last line"),
        page("shell", "name=shop_web&task=$VALUE")
            .before("shoal service ps --quiet --no-trunc --filter desired-state=running shop_web"),
        page("routes", "").prints("shop.test"),
        page("nodes", "").prints("node2"),
        page("node", "name=$VALUE").before("shoal node inspect --format '{{.ID}}' self"),
        page("volumes", "").prints("shop_data"),
        page("runs", ""),
        page("events", ""),
        page("alerts", ""),
        page("team", "").prints("token1"),
        page("change", "job=set-variable&name=shop"),
        page("operation", "name=site2&$VALUE")
            .before(OPERATION)
            .after("await shoal project maintenance off -p site2"),
    ]
}
