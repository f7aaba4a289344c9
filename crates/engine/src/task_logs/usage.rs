//! Measures the logs of containers, and the kept logs of tasks.

use std::{collections::BTreeMap, io, os::unix::fs::MetadataExt, path::Path};

use super::{prune::size, store::files_of};
use crate::{
    containers::Selection, engine::Engine, error::EngineError, spawn::blocking, standalone::Status,
};

/// The log of a container, or all kept logs of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogUsage {
    pub name: String,
    pub bytes: u64,
    /// Its container is running.
    pub is_active: bool,
}

impl Engine {
    /// Lists the logs that use space, the largest first.
    pub async fn log_usage(&self) -> Result<Vec<LogUsage>, EngineError> {
        let mut logs = Vec::new();
        for container in self.containers(Selection::All).await? {
            let path = self.runtime().places(container.id().as_str()).log;
            let is_active = matches!(container.status(), Status::Running | Status::Paused);
            logs.push((container.name().to_owned(), is_active, path));
        }

        let kept = self.task_logs().clone();
        let measure = move || -> io::Result<Vec<LogUsage>> {
            for name in kept.kept_names(None)? {
                let path = kept.dir.join(name.file_name());
                logs.push((format!("{} (removed tasks)", name.service), false, path));
            }

            // A kept log shares its files with its container, until that is deleted.
            let mut counted = std::collections::BTreeSet::new();
            let mut bytes_of = |log: &Path| -> u64 {
                let files = files_of(log).into_iter();
                let new = files.filter(|(_, file)| counted.insert(file.ino()));
                new.map(|(_, file)| size(&file)).sum()
            };
            let mut sums = BTreeMap::<_, u64>::new();
            for (name, is_active, path) in logs {
                *sums.entry((name, is_active)).or_default() += bytes_of(&path);
            }

            let used = sums.into_iter().filter(|(_, bytes)| *bytes > 0);
            let mut usage: Vec<_> = used
                .map(|((name, is_active), bytes)| LogUsage {
                    name,
                    bytes,
                    is_active,
                })
                .collect();
            usage.sort_by_key(|log| std::cmp::Reverse(log.bytes));
            Ok(usage)
        };
        blocking(measure).await.map_err(EngineError::failed)
    }
}
