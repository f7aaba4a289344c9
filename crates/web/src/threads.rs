//! Gives each operation a thread, because its futures are not `Send` and it outlives its request.

use std::sync::LazyLock;

use tokio::sync::watch;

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

pub(crate) fn is_busy(owner: &str) -> bool {
    OWNERS.borrow().iter().any(|own| own == owner)
}

pub(crate) async fn until_idle(owner: &str) {
    // The sender is never dropped.
    let _ = OWNERS
        .subscribe()
        .wait_for(|all| all.iter().all(|own| own != owner))
        .await;
}

/// Waits until no operation is running. `on_wait` is called if one is.
pub async fn finish_operations(on_wait: impl FnOnce()) {
    if !OWNERS.borrow().is_empty() {
        on_wait();
        let _ = OWNERS.subscribe().wait_for(Vec::is_empty).await;
    }
}
