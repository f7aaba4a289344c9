//! Tells the leader that a token is in use, without a write for each request.

use std::{collections::HashMap, time::Duration};

use axum::body::Body;
use http::Request;
use parking_lot::Mutex;
use shoal_engine::clock::now;
use shoal_types::{
    Id,
    object::{Token, kind},
};
use tokio::time::Instant;

use super::auth::Caller;
use crate::swarm::Membership;

const PRECISION: Duration = Duration::from_mins(10);
/// The time between two reports, while the leader has stored neither.
const RETRY: Duration = Duration::from_secs(30);

pub(in crate::server) fn is_outdated(token: &Token) -> bool {
    token
        .extensions
        .used_at
        .is_none_or(|at| !(at.before(PRECISION)..at.after(PRECISION)).contains(&now()))
}

/// The recent reports of this manager.
#[derive(Default)]
pub(in crate::server) struct Reports(Mutex<HashMap<Id<kind::Token>, Instant>>);

impl Reports {
    /// Returns the request to send on behalf of `caller`, if one is due.
    pub(in crate::server) fn due(
        &self,
        membership: &dyn Membership,
        caller: &Caller,
    ) -> Option<Request<Body>> {
        let (id, state) = (caller.token_id()?, membership.control()?.local_state());
        if !is_outdated(state.get(id)?) {
            return None;
        }

        let mut sent = self.0.lock();
        sent.retain(|_, at| at.elapsed() < RETRY);
        if sent.contains_key(&id) {
            return None;
        }
        sent.insert(id, Instant::now());
        Request::post("/swarm/tokens/use").body(Body::empty()).ok()
    }
}
