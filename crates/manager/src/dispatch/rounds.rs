//! The dispatcher's loop. Each round brings the affected sessions up to one state.
//!
//! A session gets no further update until it has sent the last one, so a slow agent gets fewer
//! sets and never a backlog.

use std::{sync::Arc, time::Duration};

use shoal_raft_store::{Commits, RecvError, State, Store};
use shoal_types::Timestamp;
use tokio::time::{Instant, sleep};

use super::{
    affected::Affected,
    assignments::{SharedParts, generation},
};
use crate::{
    executor::Duty,
    hub::{Hub, Session},
    reconcile::RESYNC,
};

/// Commits come in bursts. This delay lets one round cover a burst.
const COALESCE: Duration = Duration::from_millis(2);
/// After a round, the dispatcher rests for this multiple of its CPU time, up to the limit.
const REST: (u32, Duration) = (3, Duration::from_secs(2));

/// Runs for one term of leadership. Returns when the store is closed.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let mut states = store.watch();
    let mut feed = store.changes_after(store.state().version());
    let mut progressed = hub.sessions.progressed.subscribe();
    let (mut shared, mut duty) = (SharedParts::default(), Duty::new());
    let mut period = None;
    let mut resynced = Instant::now();

    loop {
        // A session must not get a state from before its start, so the sessions are read first.
        let sessions = hub.sessions.all();
        let state = states.borrow_and_update().clone();
        progressed.mark_unchanged();
        let Some(mut affected) = catch_up(&mut feed, &state).await else {
            return;
        };
        if resynced.elapsed() >= RESYNC {
            (affected, resynced) = (Affected::everything(), Instant::now());
        }

        let wanted = hub.sessions.heartbeat_period(&state);
        if period
            .replace(wanted)
            .is_some_and(|before| before != wanted)
        {
            for session in &sessions {
                session.probe();
            }
        }
        hub.set_dispatched_state(&state);
        let deadline = duty.run(|| round(hub, &sessions, &mut shared, &state, &affected));
        drop((sessions, state));

        let delay = deadline.map(|end| end.since(hub.clock.steady()));
        // All arms are cancel-safe: notifications and unseen states are kept for the next round.
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = hub.sessions.round_due.notified() => {}
            _ = progressed.changed(), if delay.is_some() => {}
            () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
        }
        tokio::join!(sleep(COALESCE), duty.rest(REST.0, REST.1));
    }
}

/// Returns the effects of the commits up to `state`, or `None` if the store is closed.
async fn catch_up(feed: &mut Commits, state: &State) -> Option<Affected> {
    let mut affected = Affected::default();
    loop {
        match feed.recv_until(state.version()).await {
            Ok(Some(commit)) => commit
                .changes
                .iter()
                .for_each(|own| affected.note(state, own)),
            Ok(None) => return Some(affected),
            Err(RecvError::Lagged { .. }) => {
                feed.continue_after(state.version());
                return Some(Affected::everything());
            }
            Err(RecvError::Closed) => return None,
        }
    }
}

/// Gives each affected session its update. Returns when the first delayed stop is due.
fn round(
    hub: &Hub,
    sessions: &[Arc<Session>],
    shared: &mut SharedParts,
    state: &State,
    affected: &Affected,
) -> Option<Timestamp> {
    let networks = shared.advance(state, affected);
    let (generation, now) = (generation(state), hub.clock.steady());
    let mut deadlines = Vec::new();

    for session in sessions {
        let mut link = session.link.lock();
        if !link.note(affected, &networks) {
            hub.sessions.note_examined(session, generation, false);
        } else if state.node(&session.node).is_none() {
            session.dismiss();
        } else if session.takes_update() {
            let confirmed = || hub.sessions.confirmed(session.node, state);
            let update = link.update(shared, state, now, confirmed);
            hub.sessions
                .note_examined(session, generation, update.is_some());
            if let Some(update) = update {
                session.send_update(update);
            }
            deadlines.extend(link.deadline());
        }
    }
    deadlines.into_iter().min()
}
