//! The view from the outside: clients with a ledger of their writes, and the receiver of alerts.

use std::{
    collections::BTreeSet,
    process::Command,
    sync::atomic::Ordering,
    thread,
    time::{Duration, SystemTime},
};

use anyhow::{Result, ensure};
use cluster_tests::Cluster;
use serde_json::Value;

use super::{
    NODES,
    calendar::Calendar,
    site::{SHOP, Site, output},
};

/// After failures for this long, `shoal status` must name the cause.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(30);
/// A node that returns stops being a problem before its router and its tasks have started.
const RESTART_TIME: Duration = Duration::from_secs(15);
/// Routers and nodes report periodically, so a problem can begin this long after its cause.
const REPORT_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Ledger {
    last_row: u32,
    acknowledged: BTreeSet<u32>,
}

/// Writes a row through the router of `node`, then reads all rows and compares them with the ledger.
pub(super) fn exchange(site: &Site, node: usize) -> Result<()> {
    let ledger = || site.ledger.lock().unwrap();
    let request = |query: &str| {
        let body = site.get(node, &format!("https://{SHOP}/cgi-bin/rows{query}"), 15)?;
        ensure!(
            body.ends_with("done\n"),
            "the database has failed: {body:.200}"
        );
        Ok(body)
    };

    let row = {
        let mut ledger = ledger();
        ledger.last_row += 1;
        ledger.last_row
    };
    request(&format!("?{row}"))?;
    ledger().acknowledged.insert(row);
    site.journal.count("acknowledged writes", 1);

    let mut lost = ledger().acknowledged.clone();
    // The full stop tells a row from the beginning of a longer one.
    let parse = |line: &str| line.strip_suffix('.')?.parse::<u32>().ok();
    for row in request("")?.lines().filter_map(parse) {
        lost.remove(&row);
    }
    if !lost.is_empty() {
        ledger().acknowledged.retain(|row| !lost.contains(row));
        site.violation(format!("acknowledged writes are lost: {lost:?}"));
    }
    Ok(())
}

/// Uses one node's router throughout, like a client that has cached its address.
pub(super) fn write_and_read(site: &Site, calendar: &Calendar, node: usize) {
    let name = Cluster::hostname(node);
    let mut outage: Option<Outage> = None;
    while !calendar.has_ended() {
        thread::sleep(Duration::from_secs(2));
        let began = SystemTime::now();
        // A problem can end while a request waits for its timeout, so ask before the request.
        if let Some(outage) = &mut outage {
            outage.ask_for_cause(site);
        }

        let Err(error) = exchange(site, node) else {
            if outage.take().is_some_and(|outage| outage.is_long) {
                site.journal.count("explained outages", 1);
            }
            continue;
        };
        site.journal.count("failed requests", 1);
        if !site.journal.excuses(began) {
            site.violation(format!(
                "a request to {name} failed without a fault: {error}"
            ));
        }

        let current = outage.get_or_insert(Outage {
            since: began,
            named_at: None,
            is_long: false,
        });
        current.is_long = current.since + LONG_OUTAGE <= began;
        if current.is_long && current.named_at.is_none_or(|at| at + RESTART_TIME < began) {
            site.violation(format!("no cause for the outage of {name}: {error}"));
            outage = None;
        }
    }
}

/// A client's consecutive failures.
struct Outage {
    since: SystemTime,
    /// When `shoal status` last named the cause.
    named_at: Option<SystemTime>,
    is_long: bool,
}

impl Outage {
    fn ask_for_cause(&mut self, site: &Site) {
        let (problems, now) = (site.problems().unwrap_or_default(), SystemTime::now());
        let mut faults = site.journal.faults_between(self.since, now).into_iter();
        if faults.any(|fault| problems.iter().any(|problem| fault.is_named_by(problem))) {
            self.named_at = Some(now);
        }
    }
}

/// Checks that each new alert began during a fault, and that it blames no healthy node.
pub(super) fn check_alerts(site: &Site) {
    let requests = site.webhook.requests("/");
    let checked = site.checked_alerts.swap(requests.len(), Ordering::Relaxed);
    for request in &requests[checked..] {
        // A power cut can truncate a request, which the next leader repeats.
        let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let problems = body["problems"].as_array().into_iter().flatten();
        for problem in problems.filter(|problem| problem["status"] == "firing") {
            let [kind, object, since, message] =
                ["kind", "object", "since", "message"].map(|key| problem[key].as_str().unwrap());
            let text = format!("{kind} of {object} since {since}: {message}");
            site.journal.count("alerts", 1);

            let since = parse_time(since);
            let blamed = (0..NODES).find(|node| Cluster::hostname(*node) == object);
            let faults = site.journal.faults_between(since - REPORT_DELAY, since);
            if faults
                .iter()
                .any(|fault| blamed.is_none_or(|node| fault.affects(node)))
            {
                site.journal.note(format!("  alert: {text}"));
            } else {
                site.journal
                    .violation(format!("an alert without a fault: {text}"));
            }
        }
    }
}

fn parse_time(text: &str) -> SystemTime {
    let millis = output(Command::new("date").args(["--date", text, "+%s%3N"])).unwrap();
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis.trim().parse().unwrap())
}
