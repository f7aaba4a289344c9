//! Lists the kept logs in memory, so that a search opens only those that can have its lines.

use std::{collections::BTreeMap, io, sync::Arc};

use shoal_types::{TaskId, Timestamp};

use super::{
    files::{BLOCK, Files},
    name::{LogName, stack_key},
    store::TaskLogs,
};

/// `None` until the directory has been read.
pub(super) type Index = Option<BTreeMap<TaskId, Listed>>;

#[derive(Clone)]
pub(super) struct Listed {
    pub(super) name: Arc<LogName>,
    /// The times of the first and last entry, if they were read after the log stopped growing.
    pub(super) times: Option<(Timestamp, Timestamp)>,
}

impl From<LogName> for Listed {
    fn from(name: LogName) -> Self {
        Self {
            name: Arc::new(name),
            times: None,
        }
    }
}

impl TaskLogs {
    /// Lists the kept logs of a stack, or of the whole node.
    pub(super) fn listed(&self, stack: Option<&str>) -> io::Result<Vec<Listed>> {
        if self.index.lock().is_none() {
            self.read_index()?;
        }

        let (key, index) = (stack.map(stack_key), self.index.lock());
        let all = index.iter().flat_map(BTreeMap::values);
        Ok(all
            .filter(|log| key.as_ref().is_none_or(|key| log.name.stack == *key))
            .cloned()
            .collect())
    }

    /// Makes the index match the directory, and returns the names in it.
    pub(super) fn read_index(&self) -> io::Result<Vec<LogName>> {
        // A log that is kept meanwhile waits for the lock, and so is not lost.
        let mut index = self.index.lock();
        let names = self.kept_names(None)?;

        let mut known = index.take().unwrap_or_default();
        let entry = |name: &LogName| {
            (
                name.task,
                known
                    .remove(&name.task)
                    .unwrap_or_else(|| name.clone().into()),
            )
        };
        *index = Some(names.iter().map(entry).collect());
        Ok(names)
    }

    /// Reads the missing times of the logs whose containers are gone.
    pub(super) fn read_times(&self) -> io::Result<()> {
        let mut buffer = Vec::new();
        for Listed { name, times } in self.listed(None)? {
            if times.is_some() || self.live.lock().contains_key(&name.task) {
                continue;
            }

            buffer.resize(BLOCK, 0);
            // A search reports the error of an unreadable log.
            let times = self.times(&name, &mut buffer).ok().flatten();

            if let Some(log) = self
                .index
                .lock()
                .as_mut()
                .and_then(|all| all.get_mut(&name.task))
                && Arc::ptr_eq(&log.name, &name)
            {
                log.times = times;
            }
        }
        Ok(())
    }

    fn times(
        &self,
        name: &LogName,
        buffer: &mut [u8],
    ) -> io::Result<Option<(Timestamp, Timestamp)>> {
        let files = Files::open(&self.paths(name))?;
        let first = files.time_at(0, buffer)?.unwrap_or_default();
        Ok(files.last_time(buffer)?.map(|last| (first, last)))
    }
}
