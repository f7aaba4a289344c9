//! The containers, local networks and volumes of one node.
//!
//! Tasks, standalone containers and build steps are all described by a [`Blueprint`](blueprint::Blueprint) and run by the same
//! [`driver`]. The crate knows nothing of services or managers. Its invariants:
//!
//! - A standalone container exists from the moment its record is written until it is removed, across any crash.
//! - Every step is idempotent, and every removal succeeds even if its object was never created.
//! - A container that has neither a record nor an assignment is removed, once both are known.

pub mod blueprint;
mod build_container;
pub mod cleanup;
pub mod clock;
pub mod container;
mod containers;
pub mod defaults;
pub mod driver;
mod engine;
mod error;
pub mod events;
mod exec;
mod files;
#[doc(hidden)]
pub mod for_tests;
mod image_config;
mod images;
mod json_file;
mod log_drivers;
mod log_limit;
mod log_view;
mod logs;
mod machine;
mod names;
pub mod network;
mod owner;
pub mod plugins;
mod purge;
mod row;
mod sampling;
mod shutdown;
mod snapshot;
pub mod sockets;
mod spawn;
pub mod standalone;
mod startup;
mod streams;
mod sweep;
mod table;
pub mod task_logs;
mod tools;
mod top;
mod usage;
pub mod volumes;

pub use self::{
    build_container::{Ran, Step, StepNetwork, StepOutput},
    containers::{Registration, Selection},
    engine::Engine,
    error::EngineError,
    exec::table::ExecState,
    files::{
        Archive, Bundle, Change, ChangeKind, ContentId, CopyRules, ExportMode, FileContent,
        FileStatus, Files, MergeReport, NewFile, NewImage, PathStat, ProjectMount, REPLICA_FILES,
        Tree, unpack_archive,
    },
    image_config::{image_config, image_labels},
    log_drivers::{LogPluginReport, LogSource},
    logs::LogRecord,
    machine::Machine,
    owner::{Command, Ended, Foreground, Owner, Stage, Update, WaitFor},
    sampling::history::Counters,
    shutdown::Ending,
    snapshot::Snapshot,
    standalone::{
        create::{
            clean_path, exposed,
            request::{
                Entrypoint, NetworkChoice, NetworkRequest, NewContainer, NewMount, VolumesFrom,
            },
        },
        entry::{StreamRequest, Streams},
    },
    startup::{EngineConfig, OpenError},
    streams::PendingStreams,
    top::Top,
    usage::{Packets, Reading, Traffic, Usage},
};
// Other crates reach these through the engine.
pub use {
    shoal_image::{self as image, on_disk},
    shoal_network as datapath,
    shoal_runtime::{self as runtime, boot_id},
};
