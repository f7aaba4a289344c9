//! [`Store`], one member of a Raft group. Each submodule adds the methods for one subject.

mod alone;
mod answer;
mod error;
mod handle;
mod health;
mod leadership;
mod lock;
mod members;
mod open;
mod propose;
mod succession;

pub use self::{
    answer::AnswerError,
    error::{
        BootstrapError, MembershipError, OpenError, ProposeError, ReadError, SnapshotRequestError,
        StorageError,
    },
    handle::{Store, StoreStats},
    health::MemberHealth,
    leadership::Leadership,
    members::Member,
};
