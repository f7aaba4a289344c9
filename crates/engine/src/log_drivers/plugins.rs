//! The node's enabled log plugins, and the containers whose output they do not take.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use shoal_types::{ContainerId, spec::names_driver};
use tokio::sync::watch;

use super::{JobState, fifo::LogPlugin};

/// The maximum number of characters in the description of a fault.
const MAX_FAULT: usize = 400;

/// What the managers need to know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogPluginReport {
    pub enabled: Vec<String>,
    /// The failing plugins, each with the cause for one of its containers.
    pub faults: BTreeMap<String, String>,
}

#[derive(Default)]
struct Known {
    enabled: Vec<LogPlugin>,
    /// The plugin and the cause.
    faults: BTreeMap<ContainerId, (String, String)>,
}

#[derive(Default)]
pub(crate) struct LogPlugins {
    known: Mutex<Known>,
    report: watch::Sender<LogPluginReport>,
}

impl LogPlugins {
    pub(crate) fn register(&self, plugin: LogPlugin) {
        self.change(|known| known.enabled.push(plugin));
    }

    pub(crate) fn unregister(&self, name: &str) {
        self.change(|known| known.enabled.retain(|own| own.driver.name != name));
    }

    pub(crate) fn watch(&self) -> watch::Receiver<LogPluginReport> {
        self.report.subscribe()
    }

    pub(super) fn find(&self, name: &str) -> Option<LogPlugin> {
        let known = self.known.lock();
        let mut all = known.enabled.iter();
        all.find(|own| names_driver(name, &own.driver.name))
            .cloned()
    }

    pub(super) fn fail(&self, id: ContainerId, job: &JobState, cause: &str) {
        // A plugin may quote its options, which can have passwords that not everyone may read.
        let options = job
            .driver
            .options
            .iter()
            .filter(|(_, value)| value.len() > 3);
        let cause = options.fold(cause.to_owned(), |text, (option, value)| {
            text.replace(value, &format!("<{option}>"))
        });
        let text = format!("{}: {cause:.MAX_FAULT$}", job.origin.name);
        self.change(|known| drop(known.faults.insert(id, (job.driver.name.clone(), text))));
    }

    pub(super) fn recover(&self, id: &ContainerId) {
        if self.known.lock().faults.contains_key(id) {
            self.change(|known| drop(known.faults.remove(id)));
        }
    }

    fn change(&self, edit: impl FnOnce(&mut Known)) {
        let mut known = self.known.lock();
        edit(&mut known);
        let new = LogPluginReport {
            enabled: known
                .enabled
                .iter()
                .map(|own| own.driver.name.clone())
                .collect(),
            faults: known.faults.values().cloned().collect(),
        };
        self.report
            .send_if_modified(|old| std::mem::replace(old, new) != *old);
    }
}
