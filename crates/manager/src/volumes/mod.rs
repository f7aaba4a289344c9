//! Pure decisions about local volumes: which node a task must run on, and when its volumes move.
//!
//! Only tasks with mounts reach this code, and only claimed volumes are planned.
//!
//! `placement` gives a volume its home. `requests` and `moves` start and advance moves, `transfers`
//! lists the copies that they need, and `fence` keeps tasks from writing meanwhile. `operations`
//! does the same for the restores and conversions that `restore_request` and `protection` start.
//!
//! "A volume move" in `ARCHITECTURE.md` describes each phase and its failures.

mod adopt;
pub(crate) mod anonymous;
pub(crate) mod archives;
mod arrivals;
mod fence;
mod group;
pub(crate) mod groups;
mod homeless;
pub(crate) mod merge;
mod mounts;
mod moves;
pub(crate) mod operations;
mod options;
mod outage;
mod placement;
pub(crate) mod protection;
mod protection_notes;
pub(crate) mod replicas;
mod requests;
mod restore;
pub(crate) mod restore_points;
mod restore_request;
pub(crate) mod split;
pub(crate) mod strength;
mod transfers;

pub(crate) use self::{
    adopt::adoptions,
    arrivals::{arrivals, required_images},
    fence::{is_evicted, is_fenced, is_moving_out, obstructed_move, unconfirmed_writer},
    homeless::{future_volumes, volumes_without_home},
    mounts::{claims_volumes, has_named_volumes, requests_protection, used as used_volumes},
    moves::{Step, advance_moves, settle},
    placement::{Placement, Site, likely_home},
    protection_notes::unprotected,
    restore::{catch_up, outdated, unreported_nodes},
    restore_request::{Restore, cancel_restore, restore_node, restored_labels, start_restore},
};
pub use self::{
    fence::knows_sent_copies,
    group::volume_services,
    mounts::claimable_volumes,
    options::check_volume_options,
    protection_notes::{protection_notes, snapshot_volumes},
    requests::{VolumeError, move_volume, release_volume, set_volume_home},
    transfers::{Discard, Transfer, TransferredVolume, discards, transfers},
};
