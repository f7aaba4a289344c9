//! Adds Shoal's interfaces to firewalld's `trusted` zone.
//!
//! firewalld rejects forwarded traffic by default, and since version 2.2 only firewalld itself can
//! change its table. The bindings are part of its runtime configuration, so they are added again
//! after each reload. They are read from the kernel, so firewalld is called only for changes.

use std::{
    collections::BTreeSet,
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use super::bus;
use crate::{config::NetworkConfig, netlink::nft::ForeignRule};

const ZONE: &str = "trusted";
/// The interval at which the ruleset's generation is read, to notice a reload.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Firewalld {
    /// The file that lists the interfaces that Shoal has added, so that a later daemon removes them.
    record: PathBuf,
    /// `None` until firewalld has been seen on this host.
    pub(super) poll_at: Option<Instant>,
    /// The last error, and the time of the next attempt.
    failure: Option<(String, Instant)>,
}

/// Returns the interfaces that are in any zone, or `None` if firewalld has no rules.
fn bound(rules: &[ForeignRule]) -> Option<BTreeSet<String>> {
    let is_forward = |rule: &&ForeignRule| {
        rule.chain.is_of_firewalld() && rule.chain.chain.starts_with("filter_FORWARD")
    };
    let mut rules = rules.iter().filter(is_forward).peekable();
    rules.peek()?;
    Some(
        rules
            .filter_map(|rule| rule.summary.incoming.clone())
            .collect(),
    )
}

/// Calls a method of the zone. The errors in `harmless` mean that there is nothing to change.
fn call(method: &str, interface: &str, harmless: [&str; 2]) -> io::Result<()> {
    match bus::call(
        "org.fedoraproject.FirewallD1",
        "zone",
        method,
        &[ZONE, interface],
    ) {
        Err(error) if harmless.iter().any(|code| error.to_string().contains(code)) => Ok(()),
        result => result,
    }
}

impl Firewalld {
    pub(super) fn new(config: &NetworkConfig) -> Self {
        Self {
            record: config.exec_root.join("netns.firewalld"),
            poll_at: None,
            failure: None,
        }
    }

    pub(super) fn schedule_poll(&mut self) {
        self.poll_at = Some(Instant::now() + POLL_INTERVAL);
    }

    pub(super) fn is_retry_due(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|(_, at)| *at <= Instant::now())
    }

    /// Returns the interfaces of `wanted` whose traffic firewalld rejects because they have no zone.
    pub(super) fn missing(wanted: &BTreeSet<String>, rules: &[ForeignRule]) -> BTreeSet<String> {
        bound(rules).map_or_else(BTreeSet::new, |bound| wanted - &bound)
    }

    /// Adds the interfaces that have no zone, and removes those that are no longer wanted. Returns
    /// the fault and its fix if an interface is left without a zone.
    pub(super) fn apply(
        &mut self,
        wanted: &BTreeSet<String>,
        rules: &[ForeignRule],
    ) -> Option<String> {
        let Some(bound) = bound(rules) else {
            self.failure = None;
            if wanted.is_empty() {
                // The file exists only if firewalld was running earlier.
                let _ = fs::remove_file(&self.record);
            }
            return None;
        };
        let missing = wanted - &bound;

        if self.failure.is_none() || self.is_retry_due() {
            let started = Instant::now();
            let error = self.change(wanted, &bound).err();
            if let (Some(error), None) = (&error, &self.failure) {
                tracing::warn!(%error, "failed to update firewalld's zone {ZONE}");
            }
            // The calls block the datapath, so a firewalld that hangs is called less often.
            let retry_at = Instant::now() + RETRY_DELAY + 5 * started.elapsed();
            self.failure = error.map(|error| (error.to_string(), retry_at));
        }
        self.schedule_poll();

        let (name, (error, _)) = missing.first().zip(self.failure.as_ref())?;
        Some(format!(
            "firewalld rejects outbound container traffic. Run \"firewall-cmd --zone={ZONE} \
             --add-interface={name}\", and again with --permanent. The daemon failed to do so: {error}"
        ))
    }

    /// A call can take effect although it fails, because Debian's SELinux policy discards the reply.
    /// The next attempt then sees the effect in `bound`, and continues with the next interface.
    fn change(&self, wanted: &BTreeSet<String>, bound: &BTreeSet<String>) -> io::Result<()> {
        let text = fs::read_to_string(&self.record).unwrap_or_default();
        let recorded: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        let missing = wanted - bound;
        let added = &(&recorded & bound) | &missing;

        self.save(&recorded, &added)?;
        for name in &missing {
            call("addInterface", name, ["ZONE_ALREADY_SET", "ZONE_CONFLICT"])?;
        }

        for name in added.difference(wanted) {
            call(
                "removeInterface",
                name,
                ["UNKNOWN_INTERFACE", "ZONE_CONFLICT"],
            )?;
        }
        self.save(&added, &(&added & wanted))
    }

    fn save(&self, old: &BTreeSet<String>, new: &BTreeSet<String>) -> io::Result<()> {
        if old == new {
            Ok(())
        } else if new.is_empty() {
            fs::remove_file(&self.record)
        } else {
            let names: Vec<&str> = new.iter().map(String::as_str).collect();
            fs::write(&self.record, names.join("\n"))
        }
    }
}
