//! Acquires, renews and releases the lease that lets one operation change a stack.

use std::{cell::RefCell, future::pending, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, select_all},
};
use shoal_api_types::wire::{DeploymentOutcome, ErrorCode, LeaseRelease, LeaseSpec};
use shoal_types::{object::project::Action, unattended::Outcome};
use tokio::time::timeout;

use super::{
    context::Context,
    queue::{LeaseObserver, POLL},
    retry::retry,
    stop::Stop,
    wait::Wait,
};
use crate::error::{Error, Result};

/// Each renewal also asks whether the deployment was cancelled.
const RENEWAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an operation waits for a restart, a scaling, a stop or a start. Scripts run several of
/// those side by side.
const TURN_TIMEOUT: Duration = Duration::from_mins(5);

pub struct Lease {
    /// The leader refuses the writes of this context once the lease is lost.
    pub cx: Context,
    pub spec: LeaseSpec,
    unfenced: Context,
    /// `None` after the release.
    id: RefCell<Option<String>>,
}

impl Lease {
    /// Fails if a deployment is running. Waits for the lease of a killed client to expire.
    pub(crate) async fn acquire(cx: &Context, mut spec: LeaseSpec) -> Result<Self> {
        spec.user = cx.caller.user();
        let id = create(cx, &spec).await?;

        let mut fenced = cx.clone();
        fenced.api = fenced.api.with_lease(&id);
        Ok(Self {
            cx: fenced,
            spec,
            unfenced: cx.clone(),
            id: Some(id).into(),
        })
    }

    fn is_held(&self) -> bool {
        self.id.borrow().is_some()
    }

    /// Renews the lease, and returns only if it was lost. It passes a cancellation from the leader
    /// to `stop`, and tells the leader of any request in `stop`.
    pub(super) async fn hold(&self, stop: &Stop) -> Error {
        let mut is_confirmed = false;
        loop {
            let requested = async {
                stop.requested().await;
                if is_confirmed {
                    pending::<()>().await;
                }
            };
            let _ = timeout(RENEWAL, requested).await;

            is_confirmed = stop.reason().is_some();
            match self.renew(stop.reason()).await {
                Ok(reason) if !reason.is_empty() => stop.request(reason),
                Err(error)
                    if (error.is_not_found() || error.code() == Some(ErrorCode::LeaseLost))
                        && self.is_held() =>
                {
                    let message = "the deployment has lost its lease: it was cancelled, another one took over, or the stack was removed";
                    return Error::message(message).with_outcome(Outcome::Transient);
                }
                // After any other error, the next renewal shows whether the lease has survived.
                _ => {}
            }
        }
    }

    /// Returns why the leader wants the deployment undone, or an empty text.
    pub(super) async fn renew(&self, undoing: Option<&str>) -> Result<String> {
        let Some(id) = self.id.borrow().clone() else {
            return Ok(String::new());
        };
        let request = self.unfenced.renew_lease(&id, undoing.unwrap_or_default());
        match timeout(REQUEST_TIMEOUT, request).await {
            Ok(renewed) => Ok(renewed?.cancellation),
            Err(_) => Ok(String::new()),
        }
    }

    /// Records the services `names` and releases the lease. Returns the deployment's number, or
    /// `None` if it could not be recorded.
    pub async fn commit(&self, names: &[String], report: LeaseRelease) -> Result<Option<u64>> {
        let cx = &self.unfenced;

        let Some(id) = self.id.take() else {
            return Ok(None);
        };
        let body = LeaseRelease {
            outcome: DeploymentOutcome::Deployed,
            services: names.to_vec(),
            ..report
        };
        retry(cx, async |_| Ok(cx.release_lease(&id, &body).await?.number)).await
    }

    /// Releases the lease without a record. If that fails, the lease expires.
    pub async fn release(&self, body: LeaseRelease) {
        let Some(id) = self.id.take() else { return };
        let request = self.unfenced.release_lease(&id, &body);
        let _ = timeout(REQUEST_TIMEOUT, request).await;
    }
}

/// Runs `work` with a lease for each of the `specs`, for an operation that is not undone. `advice`
/// follows an interruption.
pub async fn with_leases(
    cx: &Context,
    specs: Vec<LeaseSpec>,
    advice: &str,
    work: impl AsyncFnOnce(&[Lease]) -> Result,
) -> Result {
    let mut leases = Vec::new();
    let run = async {
        for spec in specs {
            let cx = cx.for_stack(&spec.name);
            let next = while_held(&leases, Lease::acquire(&cx, spec).boxed_local()).await?;
            leases.push(next);
        }
        while_held(&leases, work(&leases).boxed_local()).await
    };

    // Each request is atomic, so the work may be dropped at any await.
    let result = tokio::select! {
        result = run => result,
        error = cx.caller.cancellation() => {
            cx.note(format!("\nInterrupted. {advice}"));
            Err(error)
        }
    };
    for lease in &leases {
        lease.release(LeaseRelease::default()).await;
    }
    result
}

async fn while_held<T>(leases: &[Lease], work: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
    let stop = Stop::default();
    let holds = leases.iter().map(|lease| lease.hold(&stop).boxed_local());
    tokio::select! {
        result = work => result,
        (error, ..) = select_all(holds.chain([pending().boxed_local()])) => Err(error),
    }
}

async fn create(cx: &Context, spec: &LeaseSpec) -> Result<String> {
    let (name, mut observer) = (&spec.name, LeaseObserver::default());
    let mut is_queued = false;
    Wait::within(cx, TURN_TIMEOUT).every(POLL).until(async |is_late| {
        match cx.create_lease(spec).await {
            Err(error) if error.status() == Some(409) => {}
            created => return Ok(Some(created?.id)),
        }

        let Some(lease) = cx.deployments(name).await?.lease else { return Ok(None); };
        let (action, holder) = (&lease.action, &lease.holder);
        if Action::parse(action).is_none_or(Action::is_recorded) {
            observer.is_free(cx, &lease, name)?;
        } else if is_late {
            return Err(Error::Overtaken(format!("the {action} of {name} by {holder} is still running; try again when it has ended")));
        } else if !std::mem::replace(&mut is_queued, true) {
            cx.note(format!("Waiting for the {action} of {name} by {holder} to end"));
        }
        Ok(None)
    }).await
}
