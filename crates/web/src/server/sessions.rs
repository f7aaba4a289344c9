//! The viewers who are signed in. Sessions exist only in memory, and the browser gets a random ID instead of the token.
//!
//! At the page's host name, the ID and the key together encode a login. Any manager can therefore
//! continue such a session, while neither value is of use alone.

use std::{collections::HashMap, future, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_api_types::{
    client::Client,
    wire::{AccessToken, Identity},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until},
};

/// The lifetime of a session that was opened with a token.
const LIFETIME: Duration = Duration::from_hours(12);
pub(super) const MAX_SESSIONS_PER_TOKEN: usize = 32;
/// The maximum number of live views and shells of one session.
pub(super) const MAX_STREAMS: usize = 16;

/// Returns 128 random bits as text.
pub(super) fn secret() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

pub(super) struct Session {
    /// The value of the cookie.
    pub(super) id: String,
    /// A second secret that streams, actions and shells need. The script keeps it in local storage, which belongs to one origin, while a
    /// cookie is also sent to the services on other ports of the manager.
    pub(super) key: String,
    pub(super) viewer: Identity,
    /// `None` in `shoal web`, whose client has the command line's credentials.
    token: Option<AccessToken>,
    opened_at: Instant,
    streams: Arc<Semaphore>,
    /// Has no permits, and is closed when the session ends.
    open: Semaphore,
}

impl Session {
    /// Returns the client for this viewer's requests.
    pub(super) fn client(&self, api: Client) -> Client {
        match &self.token {
            Some(token) => api.with_token(token),
            None => api,
        }
    }

    pub(super) fn reserve_stream(&self) -> Option<OwnedSemaphorePermit> {
        self.streams.clone().try_acquire_owned().ok()
    }

    fn expires_at(&self) -> Option<Instant> {
        self.token.as_ref().map(|_| self.opened_at + LIFETIME)
    }

    fn is_expired(&self) -> bool {
        self.expires_at().is_some_and(|at| at <= Instant::now())
    }

    /// Waits until the viewer signs out or the session expires.
    pub(super) async fn ended(&self) {
        let expired = async {
            match self.expires_at() {
                Some(at) => sleep_until(at).await,
                None => future::pending().await,
            }
        };
        tokio::select! {
            () = expired => {}
            _ = self.open.acquire() => {}
        }
    }
}

#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<String, Arc<Session>>>);

impl Sessions {
    /// Opens a session. If the token has too many sessions, its oldest one ends.
    pub(super) fn open(&self, viewer: Identity, token: Option<AccessToken>) -> Arc<Session> {
        self.insert(viewer, token, secret(), secret())
    }

    /// Opens the session of a login, which [`login_of`] can recover.
    pub(super) fn open_login(
        &self,
        viewer: Identity,
        login: AccessToken,
        key: [u8; 20],
    ) -> Arc<Session> {
        let id = login.masked(&key).reveal().replacen("shoal_", "", 1);
        self.insert(viewer, Some(login), id, hex::encode(key))
    }

    fn insert(
        &self,
        viewer: Identity,
        token: Option<AccessToken>,
        id: String,
        key: String,
    ) -> Arc<Session> {
        let mut sessions = self.0.lock();
        sessions.retain(|_, session| !session.is_expired());
        // Several tabs continue a session at the same time.
        if let Some(known) = sessions.get(&id).filter(|known| known.key == key) {
            return known.clone();
        }

        let own = || {
            sessions
                .values()
                .filter(|other| other.viewer.name == viewer.name)
        };
        let oldest = own().min_by_key(|session| session.opened_at).cloned();
        if let Some(oldest) = oldest.filter(|_| own().count() >= MAX_SESSIONS_PER_TOKEN) {
            oldest.open.close();
            sessions.remove(&oldest.id);
        }
        let session = Arc::new(Session {
            id,
            key,
            viewer,
            token,
            opened_at: Instant::now(),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            open: Semaphore::new(0),
        });
        sessions.insert(session.id.clone(), session.clone());
        session
    }

    pub(super) fn find(&self, id: &str) -> Option<Arc<Session>> {
        let session = self.0.lock().get(id).cloned();
        session.filter(|session| !session.is_expired())
    }

    /// Ends a session, with its streams and shells.
    pub(super) fn close(&self, session: &Session) {
        session.open.close();
        self.0.lock().remove(&session.id);
    }
}

/// Returns the login and the key that the two values of a session encode.
pub(super) fn login_of(id: &str, key: &str) -> Option<(AccessToken, [u8; 20])> {
    let key = hex::decode(key).ok()?.try_into().ok()?;
    Some((
        format!("shoal_{id}")
            .parse::<AccessToken>()
            .ok()?
            .masked(&key),
        key,
    ))
}
