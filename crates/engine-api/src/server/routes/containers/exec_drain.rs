//! Ends the output of an exec soon after its process exits, even if background children keep the stream open.

use bytes::BytesMut;
use futures_util::{FutureExt as _, stream};
use tokio::{
    io::{self, AsyncRead, AsyncReadExt as _},
    time::{Duration, Instant, timeout},
};
use tokio_util::io::StreamReader;

use crate::server::hijack::PIECE;

/// How long to wait for more output. Time spent waiting for a slow client does not count, so a slow client loses no output.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum amount of output to read after the process exits. This is more than a pipe can hold, so any further output must
/// come from other processes.
const DRAIN_LIMIT: usize = 4 << 20;

/// Reads `output` until it ends, or until shortly after `ended` completes.
pub(super) fn until<R, F>(output: R, ended: F) -> impl AsyncRead + Unpin + use<R, F>
where
    R: AsyncRead + Unpin + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let start = (output, ended.boxed().shared(), DRAIN_TIMEOUT, 0);
    let pieces = stream::unfold(
        start,
        |(mut output, ended, mut left, mut late)| async move {
            let mut piece = BytesMut::with_capacity(PIECE);
            // Cancel-safe: a read consumes bytes only when it returns them.
            let read = tokio::select! {
                biased;
                () = ended.clone() => {
                    let began = Instant::now();
                    let read = timeout(left, output.read_buf(&mut piece)).await.ok();
                    (left, late) = (left.saturating_sub(began.elapsed()), late + piece.len());
                    read.filter(|_| late < DRAIN_LIMIT && !left.is_zero())
                }
                read = output.read_buf(&mut piece) => Some(read),
            };
            match read {
                Some(Ok(0)) => None,
                Some(read) => Some((read.map(|_| piece), (output, ended, left, late))),
                None => {
                    // Keep reading, so that a child that still writes does not get SIGPIPE.
                    tokio::spawn(async move { io::copy(&mut output, &mut io::sink()).await });
                    None
                }
            }
        },
    );
    StreamReader::new(futures_util::StreamExt::fuse(Box::pin(pieces)))
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt as _, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_receives_all_output_after_an_exec_process_exits() {
        let (mut child, output) = io::duplex(4 * PIECE);
        child.write_all(&vec![0; 3 * PIECE]).await.unwrap();
        let mut output = until(output, async {});
        output.read_u8().await.unwrap();
        sleep(10 * DRAIN_TIMEOUT).await;
        assert_eq!(
            output.read_to_end(&mut Vec::new()).await.unwrap(),
            3 * PIECE - 1
        );
        child.write_all(&vec![0; 8 * PIECE]).await.unwrap();
    }
}
