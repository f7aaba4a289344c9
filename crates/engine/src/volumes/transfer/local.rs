//! A pass between two directories of one node.

use std::{panic::resume_unwind, path::Path, thread};

use tokio_util::sync::CancellationToken;

use super::{
    Baseline, Channel, Hasher, TransferError, receive, receive::receive_unflushed, send,
    send_baseline, send_changes, send_file,
};

const BUFFER_SIZE: usize = 2 << 20;

/// Makes the private directory `to` a flushed copy of `from`. Must be called on one of the Tokio
/// runtime's blocking threads.
pub(crate) fn copy(
    from: &Path,
    to: &Path,
    is_final: bool,
    cancelled: &CancellationToken,
) -> Result<(), TransferError> {
    connect(
        cancelled,
        |near| send(near, from, is_final, || Ok(())),
        |far| receive(far, to, is_final),
    )
}

/// Like a live [`copy`], on which [`copy_changes`] can build.
pub(crate) fn copy_baseline(
    from: &Path,
    to: &Path,
    cancelled: &CancellationToken,
) -> Result<Baseline, TransferError> {
    connect(
        cancelled,
        |near| send_baseline(near, from, 0, None),
        |far| receive(far, to, false),
    )
}

/// Completes a copy, but does not flush it, because the writers of `from` are waiting.
pub(crate) fn copy_changes(
    from: &Path,
    to: &Path,
    baseline: &Baseline,
    cancelled: &CancellationToken,
) -> Result<(), TransferError> {
    connect(
        cancelled,
        |near| send_changes(near, from, Some(baseline), || Ok(())),
        |far| receive_unflushed(far, to, true, Some(baseline.id)).map(drop),
    )
}

/// Copies the single file `from` into the directory `to`, and does not flush it.
pub(crate) fn copy_file(
    from: &Path,
    to: &Path,
    is_final: bool,
    cancelled: &CancellationToken,
) -> Result<(), TransferError> {
    connect(
        cancelled,
        |near| send_file(near, from, is_final),
        |far| receive_unflushed(far, to, is_final, None).map(drop),
    )
}

fn connect<T: Send>(
    cancelled: &CancellationToken,
    send: impl FnOnce(&mut Channel) -> Result<T, TransferError> + Send,
    receive: impl FnOnce(&mut Channel) -> Result<(), TransferError>,
) -> Result<T, TransferError> {
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let [mut near, mut far] = [near, far].map(|end| Channel::new(end, cancelled.clone()));
    near.hasher = Hasher::keyed(rand::random());
    far.hasher = near.hasher.clone();

    thread::scope(|scope| {
        let sender = scope.spawn(move || send(&mut near));
        let received = receive(&mut far);
        drop(far);

        // When one side fails, the other sees only a closed stream.
        match sender.join().unwrap_or_else(|panic| resume_unwind(panic)) {
            sent @ Err(TransferError::Connection(_)) => received.and(sent),
            sent => sent.and_then(|value| received.map(|()| value)),
        }
    })
}
