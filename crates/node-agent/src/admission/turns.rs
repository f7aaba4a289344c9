//! Limits the number of containers that the node creates at a time.

use std::{pin::pin, time::Duration};

use tokio::{sync::Semaphore, time::timeout};

/// Enough to keep the supervisor and the datapath busy.
const TURNS: usize = 16;
/// A creation that takes longer waits for something, such as a file server, and gives up its turn.
const LONGEST_TURN: Duration = Duration::from_secs(2);

/// Turns are given in the order of the requests.
pub(crate) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(TURNS))
    }
}

impl Turns {
    /// Runs `work` once it has a turn.
    pub(crate) async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        // The semaphore is never closed.
        let turn = self.0.acquire().await;
        if let Ok(result) = timeout(LONGEST_TURN, &mut work).await {
            return result;
        }

        drop(turn);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending};

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_creations_run_at_once_and_those_that_hang_let_the_others_pass() {
        let (turns, begun) = (Turns::default(), Cell::new(0));
        let hang = || async {
            begun.set(begun.get() + 1);
            pending::<()>().await;
        };
        let mut all = pin!(join_all((0..=TURNS).map(|_| turns.take(hang()))));

        assert!(timeout(LONGEST_TURN / 2, &mut all).await.is_err());
        assert_eq!(begun.get(), TURNS);

        assert!(timeout(LONGEST_TURN, &mut all).await.is_err());
        assert_eq!(begun.get(), TURNS + 1);
    }
}
