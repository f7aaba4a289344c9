//! Gives each operation a thread, because its futures are not `Send` and it outlives its request.

use std::sync::LazyLock;

use shoal_api_types::client::{Client, ClientError};
use tokio::{runtime::Handle, sync::watch};

const MAX_THREADS: usize = 32;
const MAX_PER_VIEWER: usize = 8;

/// The name of the viewer of each running thread.
static OWNERS: LazyLock<watch::Sender<Vec<String>>> = LazyLock::new(watch::Sender::default);

struct Slot(String);

impl Drop for Slot {
    fn drop(&mut self) {
        OWNERS.send_modify(|all| {
            if let Some(index) = all.iter().position(|own| *own == self.0) {
                all.swap_remove(index);
            }
        });
    }
}

pub(crate) fn spawn(owner: &str, work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let has_room = OWNERS.send_if_modified(|all| {
        let has_room = all.len() < MAX_THREADS
            && all.iter().filter(|own| *own == owner).count() < MAX_PER_VIEWER;
        all.extend(has_room.then(|| owner.to_owned()));
        has_room
    });
    if !has_room {
        return Err("Too many operations are running. Try again later.".to_owned());
    }

    let slot = Slot(owner.to_owned());
    let thread = std::thread::Builder::new()
        .name("operation".to_owned())
        .stack_size(8 << 20);
    let started = thread.spawn(move || {
        work();
        drop(slot);
    });
    started
        .map(drop)
        .map_err(|error| format!("failed to start a thread: {error}"))
}

/// Waits until no operation is running. `on_wait` is called if one is.
pub async fn finish_operations(on_wait: impl FnOnce()) {
    if !OWNERS.borrow().is_empty() {
        on_wait();
        let _ = OWNERS.subscribe().wait_for(Vec::is_empty).await;
    }
}

/// The login of one operation, which signing out does not end. Dropping this ends it.
pub(crate) struct OwnLogin {
    api: Client,
    runtime: Handle,
}

impl OwnLogin {
    /// Makes `api` use a new login.
    pub(crate) async fn create(api: &mut Client) -> Result<Option<Self>, ClientError> {
        Ok(api.create_login().await?.token.0.parse().ok().map(|token| {
            *api = api.clone().with_token(&token);
            Self {
                api: api.clone(),
                runtime: Handle::current(),
            }
        }))
    }
}

impl Drop for OwnLogin {
    fn drop(&mut self) {
        // If this fails, nobody has the login's text, and it expires with the viewer's.
        self.runtime.spawn(self.api.end_login().into_future());
    }
}
