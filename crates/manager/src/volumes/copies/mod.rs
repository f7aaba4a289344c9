//! Where the data is, according to the records and the nodes' reports.

pub(crate) mod archives;
pub(crate) mod homeless;
pub(crate) mod options;
pub(crate) mod outage;
pub(crate) mod outdated;
pub(crate) mod replication;
pub(crate) mod split;
pub(crate) mod stray_files;
pub(crate) mod survey;
