//! Serves other nodes' requests on the cluster port, and connects to other managers.
//!
//! The transport has verified the caller's certificate and its role. This module checks against the state that the node
//! still has that role.
//!
//! A certificate from before a demotion or removal therefore gives no manager access.

pub(crate) mod address;
mod exit_probe;
mod farewell;
mod image_sources;
mod images;
mod join;
mod member;
mod nat;
pub(crate) mod no_quorum;
mod peers;
mod pool;
mod port;
mod quorum;
mod roles;
mod serve;
pub(crate) mod standing;

pub(crate) use self::{
    address::{MemberAddress, leader},
    farewell::answer as answer_farewell,
    images::serve as serve_image,
    join::answer_renewal,
    member::answer as answer_member,
    peers::TlsPeers,
    port::{Port, is_manager},
    quorum::{has_leader, watch as watch_quorum},
    roles::run as keep_roles,
    serve::{check_revoked, log_session},
};
pub use self::{
    image_sources::ImageGrant,
    images::ImageRead,
    no_quorum::{Missing, NoQuorum},
};
