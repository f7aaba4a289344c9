//! Tries a cluster's servers in their order of preference, without waiting for a dead one.
//!
//! A login may prompt on the terminal, so only one runs in the foreground. The others run in the
//! background, where they cannot prompt, and keep their answers until their turn.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

/// How long a server may be silent before all others are tried as well. A login takes 14 round trips.
const HEAD_START: Duration = Duration::from_secs(2);
/// How long a preferred server is still awaited after another one has answered.
const GRACE: Duration = Duration::from_millis(300);

type Start<'a, A, T> = Box<dyn Fn(&A) -> BoxFuture<'a, T> + Send + 'a>;

/// The attempts to reach the servers of type `A`.
pub(super) struct Race<'a, A, T> {
    /// Starts an attempt that cannot prompt.
    start: Start<'a, A, T>,
    /// Whether an answer would end the search.
    is_usable: Box<dyn Fn(&T) -> bool + Send + 'a>,
    started: Vec<A>,
    running: FuturesUnordered<BoxFuture<'a, (A, T)>>,
    answers: Vec<(A, T)>,
    /// When the first usable answer arrived.
    answered_at: Option<Instant>,
}

impl<'a, A: Clone + PartialEq + Send + 'a, T: Send + 'a> Race<'a, A, T> {
    pub(super) fn new(
        start: impl Fn(&A) -> BoxFuture<'a, T> + Send + 'a,
        is_usable: impl Fn(&T) -> bool + Send + 'a,
    ) -> Self {
        Self {
            start: Box::new(start),
            is_usable: Box::new(is_usable),
            started: Vec::new(),
            running: FuturesUnordered::new(),
            answers: Vec::new(),
            answered_at: None,
        }
    }

    pub(super) fn has_started(&self, server: &A) -> bool {
        self.started.contains(server)
    }

    /// Starts an attempt in the background, unless the server has had one.
    pub(super) fn start(&mut self, server: &A) {
        if !self.has_started(server) {
            self.add(server.clone(), (self.start)(server));
        }
    }

    fn add(&mut self, server: A, attempt: BoxFuture<'a, T>) {
        self.started.push(server.clone());
        self.running
            .push(attempt.map(|answer| (server, answer)).boxed());
    }

    /// Returns the answer of `server`, or `None` if it stays silent while one of `others` is usable.
    /// An attempt that is `prompting` replaces the one in the background, and is never given up.
    pub(super) async fn answer(
        &mut self,
        server: &A,
        prompting: Option<BoxFuture<'a, T>>,
        others: &[A],
    ) -> Option<T> {
        let is_patient = prompting.is_some();
        match prompting {
            Some(attempt) => self.add(server.clone(), attempt),
            None => self.start(server),
        }

        let mut others_at = Some(Instant::now() + HEAD_START);
        loop {
            if let Some(index) = self.answers.iter().position(|(own, _)| own == server) {
                return Some(self.answers.remove(index).1);
            }
            let has_other = self
                .answers
                .iter()
                .any(|(own, answer)| others.contains(own) && (self.is_usable)(answer));
            let answered_at = self.answered_at.filter(|_| has_other && !is_patient);
            let given_up_at = answered_at.map(|at| at + GRACE);

            // A timeout loses nothing, because the attempts stay in `running`.
            let next = self.running.next();
            let next = match given_up_at.or(others_at) {
                Some(deadline) => timeout_at(deadline, next).await,
                None => Ok(next.await),
            };
            match next {
                Ok(answer) => {
                    let answer = answer?;
                    if (self.is_usable)(&answer.1) {
                        self.answered_at.get_or_insert_with(Instant::now);
                    }
                    self.answers.push(answer);
                }
                Err(_) if given_up_at.is_some() => return None,
                Err(_) => {
                    others_at = None;
                    for other in others {
                        self.start(other);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server answers after as many milliseconds as its number.
    fn race() -> Race<'static, u64, u64> {
        Race::new(|server| answer_after(*server), |_| true)
    }

    fn answer_after(millis: u64) -> BoxFuture<'static, u64> {
        Box::pin(tokio::time::sleep(Duration::from_millis(millis)).map(move |()| millis))
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_answers_in_time_is_the_only_one_tried() {
        let mut race = race();
        assert_eq!(race.answer(&1400, None, &[10]).await, Some(1400));
        assert!(!race.has_started(&10));
    }

    #[tokio::test(start_paused = true)]
    async fn several_silent_servers_cost_one_head_start() {
        let (mut race, began) = (race(), Instant::now());
        assert_eq!(race.answer(&10_000, None, &[10_001, 100]).await, None);
        assert_eq!(race.answer(&10_001, None, &[100]).await, None);
        assert_eq!(race.answer(&100, None, &[]).await, Some(100));
        assert_eq!(
            began.elapsed(),
            HEAD_START + Duration::from_millis(100) + GRACE
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_preferred_server_wins_against_a_slightly_faster_one() {
        let mut race = race();
        race.start(&100);
        assert_eq!(race.answer(&350, None, &[100]).await, Some(350));
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_that_may_be_prompting_is_not_given_up() {
        let prompting = Some(answer_after(60_000));
        assert_eq!(race().answer(&1, prompting, &[100]).await, Some(60_000));
    }
}
