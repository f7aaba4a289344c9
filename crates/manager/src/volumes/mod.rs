//! Pure decisions about local volumes. Start reading at `lifecycle`.
//!
//! | Question | Modules |
//! |---|---|
//! | Who uses a volume? | `mounts`, `users`, `directories` |
//! | Which volumes belong together? | `sets` |
//! | Where is the data? | `nodes`, `copies` |
//! | May an operation start? | `lifecycle` |
//! | How does it proceed? | `homes`, `moves`, `restore`, `protection`, `replicas` |
//! | Where and when may a task run? | `fence`, `placement`, `pinned`, `groups`, `commands` |
//! | Under which name does it run? | `hostnames` |
//! | What must not be deleted? | `needs`, `marks` |
//!
//! Only tasks with mounts reach this code, and only claimed volumes are planned. The modules have
//! no import cycle, and `simulation` runs all operations against each other.

pub(crate) mod commands;
pub(crate) mod copies;
pub(crate) mod directories;
mod error;
mod fence;
pub(crate) mod groups;
mod homes;
pub(crate) mod hostnames;
pub(crate) mod lifecycle;
pub(crate) mod marks;
pub(crate) mod mounts;
mod moves;
pub(crate) mod needs;
pub(crate) mod nodes;
pub(crate) mod pinned;
mod placement;
pub(crate) mod protection;
pub(crate) mod replicas;
mod restore;
pub(crate) mod sets;
#[cfg(test)]
mod simulation;
pub(crate) mod users;

pub(crate) use error::CANCELLED;

pub use self::{
    copies::options::check_volume_options,
    error::VolumeError,
    fence::writers::knows_sent_copies,
    homes::request::{release_volume, set_volume_home},
    moves::{
        request::move_volume,
        transfers::{Discard, Transfer, TransferredVolume, discards, transfers},
    },
    needs::removal_obstacle,
    protection::notes::{protection_notes, snapshot_volumes},
    users::volume_services,
};
pub(crate) use self::{
    copies::{
        archives,
        homeless::{future_volumes, volumes_without_home},
        outdated::{catch_up, outdated, unreported_nodes},
        split,
    },
    fence::{
        servers,
        writers::{
            has_lost_home, is_evicted, is_fenced, is_moving_out, obstructed_move,
            unconfirmed_writer,
        },
    },
    homes::{
        adopt::{adoptions, found_volume},
        directories::directory_records,
        merge,
    },
    mounts::{
        claimable_volumes, claims_volumes, has_named_volumes, requests_protection,
        used as used_volumes,
    },
    moves::{
        arrivals::{arrivals, required_images},
        plan::{Step, advance_moves, settle},
    },
    placement::{
        anonymous,
        named::{Placement, Site},
    },
    protection::{notes::unprotected, strength},
    restore::{
        operations,
        request::{Restore, cancel_restore, restore_node, restored_labels, start_restore},
        sources,
    },
};
