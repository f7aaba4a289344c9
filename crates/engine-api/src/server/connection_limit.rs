//! Who is connected, and who goes first when there are too many: idle connections must not take the descriptors that the
//! daemon's own work needs.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use axum::{Error, body::Body};
use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Open connections of one listener, beyond which the one that was idle for the longest is closed; fewer where the process may
/// open few files.
const MOST: usize = 1024;

/// One connection.
#[derive(Debug)]
pub(super) struct Guest {
    came: Instant,
    /// Requests that are not answered yet, to the last byte.
    requests: AtomicUsize,
    /// When the last one was, in microseconds since it came.
    answered: AtomicU64,
    /// Asks it to go.
    pub(super) leave: CancellationToken,
}

impl Guest {
    fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.requests.load(Ordering::Relaxed) == 0;
        let answered = std::time::Duration::from_micros(self.answered.load(Ordering::Relaxed));
        is_idle.then_some(self.came + answered)
    }

    /// Notes a request that lasts as long as what this returns.
    pub(super) fn request(self: &Arc<Self>) -> Request {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Request(Arc::clone(self))
    }
}

/// A request that is being answered.
#[derive(Debug)]
pub(super) struct Request(Arc<Guest>);

impl Request {
    /// The answer, whose end is the end of the request.
    pub(super) fn until_answered(self, response: Response<Body>) -> Response<Body> {
        response.map(|body| {
            Body::new(Answer {
                body,
                _request: self,
            })
        })
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let now = u64::try_from(self.0.came.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.0.answered.store(now, Ordering::Relaxed);
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Answer {
    body: Body,
    _request: Request,
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// All connections of one listener.
#[derive(Debug)]
pub(super) struct Guests {
    most: usize,
    all: Vec<Arc<Guest>>,
}

impl Guests {
    pub(super) fn new() -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        Self {
            most: (files / 4).clamp(1, MOST),
            all: Vec::new(),
        }
    }

    /// Takes one in. When there are too many, the one that was idle for the longest is asked to go; while all are busy, they
    /// all stay.
    pub(super) fn welcome(&mut self) -> Arc<Guest> {
        if self.all.len() >= self.most {
            // Those that have gone are only known here.
            self.all
                .retain(|guest| Arc::strong_count(guest) > 1 && !guest.leave.is_cancelled());
        }
        if self.all.len() >= self.most {
            let idle = self
                .all
                .iter()
                .filter_map(|guest| Some((guest.idle_since()?, guest)));
            if let Some((_, idlest)) = idle.min_by_key(|(since, _)| *since) {
                idlest.leave.cancel();
            }
        }
        let guest = Arc::new(Guest {
            came: Instant::now(),
            requests: AtomicUsize::new(0),
            answered: AtomicU64::new(0),
            leave: CancellationToken::new(),
        });
        self.all.push(Arc::clone(&guest));
        guest
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn of_too_many_the_idlest_goes_and_nobody_who_is_busy() {
        let mut guests = Guests {
            most: 3,
            all: Vec::new(),
        };
        let mut come = async || {
            advance(Duration::from_secs(1)).await;
            guests.welcome()
        };
        let (busy, second, third) = (come().await, come().await, come().await);
        let request = busy.request();
        // The second was idle for longer until it asked for something.
        advance(Duration::from_secs(1)).await;
        drop(second.request());
        let fourth = come().await;
        assert!(third.leave.is_cancelled(), "{guests:?}");
        assert!(!busy.leave.is_cancelled() && !second.leave.is_cancelled());
        drop(third);
        let answer = request.until_answered(Response::new(Body::from("x")));
        assert_eq!(http_body::Body::size_hint(answer.body()).exact(), Some(1));
        assert!(busy.idle_since().is_none());
        drop(answer);
        assert!(busy.idle_since().is_some());
        drop((busy, second, fourth));
        assert!(!guests.welcome().leave.is_cancelled());
        assert_eq!(guests.all.len(), 1);
    }
}
