//! A pass between two directories of one node.

use std::{panic::resume_unwind, path::Path, thread};

use tokio_util::sync::CancellationToken;

use super::{Channel, TransferError, receive, send};

const BUFFER_SIZE: usize = 2 << 20;

/// Makes the private directory `to` a flushed copy of `from`. Must be called on one of the Tokio
/// runtime's blocking threads.
pub(crate) fn copy(
    from: &Path,
    to: &Path,
    is_final: bool,
    cancelled: &CancellationToken,
) -> Result<(), TransferError> {
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let [mut near, mut far] = [near, far].map(|end| Channel::new(end, cancelled.clone()));

    thread::scope(|scope| {
        let sender = scope.spawn(move || send(&mut near, from, is_final, || Ok(())));
        let received = receive(&mut far, to, is_final);
        drop(far);

        // When one side fails, the other sees only a closed stream.
        match sender.join().unwrap_or_else(|panic| resume_unwind(panic)) {
            sent @ Err(TransferError::Connection(_)) => received.and(sent),
            sent => sent.and(received),
        }
    })
}
