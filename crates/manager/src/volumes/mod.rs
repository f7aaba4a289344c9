//! Pure decisions about local volumes: which node a task must run on, and when its volumes move.

mod transfers;

pub use transfers::{Discard, Transfer, TransferredVolume, discards, transfers};
