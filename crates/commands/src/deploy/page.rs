//! Runs rollbacks for the web page, in `shoal web` or in a daemon.
//!
//! Each has a thread of its own, because its futures are not `Send` and it must outlive the
//! request. It checks no URLs, since a daemon would send those requests on a viewer's behalf.

use std::{cell::Cell, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use shoal_image_name::digest::Digest;
use shoal_web::{Deployer, PlanResult, RollbackPlan, RollbackRequest};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot},
    time::timeout,
};

use crate::{
    config::Config,
    engine::{
        model::{changes, journal::Origin, stack::Stack},
        ops::rollback::Restore,
        plan::{
            hazards::{self, view::View},
            safety::Safety,
            summary::Summary,
        },
        run::submit::Submitter,
    },
    error::{CliError, Result},
    output,
    session::Session,
};

const MAX_THREADS: u16 = 16;
const PLAN_TIMEOUT: Duration = Duration::from_secs(30);
/// A viewer cannot interrupt a rollback, so it must not hold the lease forever.
const TIMEOUT: Duration = Duration::from_hours(1);

static THREADS: Semaphore = Semaphore::const_new(MAX_THREADS as usize);

pub(crate) fn register() {
    let deployer = Deployer {
        roll_back,
        describe: |old, new| {
            let hazards = hazards::find(&View::of_update(old, new)).into_iter();
            hazards
                .map(|hazard| format!("WARNING: {}", hazard.text))
                .chain(changes::describe(Some(old), new, &[]))
                .collect()
        },
    };
    deployer.register();
}

/// Waits until no rollback is running.
pub(crate) async fn finish() {
    if THREADS.available_permits() < usize::from(MAX_THREADS) {
        output::note("Waiting for a rollback to end. Press Ctrl-C again to interrupt it.");
        drop(THREADS.acquire_many(MAX_THREADS.into()).await);
    }
}

fn roll_back(request: RollbackRequest) -> BoxFuture<'static, PlanResult> {
    Box::pin(async move {
        let permit = THREADS
            .try_acquire()
            .map_err(|_| "Too many rollbacks are running. Try again later.".to_owned())?;
        let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
        let work = move || {
            output::mute_thread();
            let sender = Cell::new(Some(sender));
            let reply = |result: PlanResult| {
                // The viewer may have closed the tab.
                let _ = sender.take().map(|sender| sender.send(result));
            };
            // After the start, the history reports an error.
            if let Err(error) = runtime.block_on(run(request, &reply).boxed_local()) {
                reply(Err(error.to_string()));
            }
            drop(permit);
        };

        let thread = std::thread::Builder::new()
            .name("rollback".to_owned())
            .stack_size(8 << 20);
        thread
            .spawn(work)
            .map_err(|error| format!("failed to start the rollback: {error}"))?;
        receiver
            .await
            .unwrap_or_else(|_| Err("The rollback has ended unexpectedly.".to_owned()))
    })
}

async fn run(request: RollbackRequest, reply: &dyn Fn(PlanResult)) -> Result {
    let too_slow = |_| CliError::message("The cluster did not respond in time.");
    // The registry credentials of this process are not the viewer's.
    let session = &Session {
        api: request
            .api
            .with_own_connections()
            .with_stack(&request.stack),
        config: Config::default(),
        context: String::new(),
    };
    let (api, stack) = (&session.api, &Stack(&request.stack));
    let planning = Restore::plan(api, stack, request.number, false).boxed_local();
    let restore = timeout(PLAN_TIMEOUT, planning).await.map_err(too_slow)??;

    let plan = shown(&restore);
    let Some(confirmed) = request.confirmed else {
        reply(Ok(plan));
        return Ok(());
    };
    if confirmed != plan.digest {
        return Err(CliError::message(
            "The stack has changed since this plan was shown, so nothing was rolled back. Reload the page.",
        ));
    }

    if request.accepted < restore.hazards.len() {
        return Err(CliError::message(
            "Nothing was rolled back. Accept each hazard first.",
        ));
    }
    let safety = Safety {
        accept: restore
            .hazards
            .iter()
            .map(|hazard| hazard.id.clone())
            .collect(),
        safe: true,
    };

    let on_start = || reply(Ok(plan.clone()));
    let origin = Origin {
        user: (!request.is_local).then(String::new),
        on_start: Some(&on_start),
        ..Origin::caused_by("web page")
    };
    let submitter = Submitter {
        session,
        api,
        resolve_image: "changed",
        with_registry_auth: false,
        confined: "",
    };
    let transaction = restore.transaction(submitter, stack, origin, &safety, true);
    timeout(TIMEOUT, transaction.run(None).boxed_local())
        .await
        .map_err(too_slow)?
}

fn shown(restore: &Restore) -> RollbackPlan {
    let lines = Summary {
        hazards: &[],
        ..restore.summary(false)
    }
    .lines();
    let hazards: Vec<_> = restore
        .hazards
        .iter()
        .map(|hazard| hazard.text.clone())
        .collect();
    let services = restore.now.services.iter();
    let mut versions: Vec<_> = services
        .map(|service| (&service.id, service.version))
        .collect();
    versions.sort_unstable();

    let text = format!(
        "{} {versions:?} {hazards:?} {:?}",
        restore.record.id,
        restore.plan.lines()
    );
    RollbackPlan {
        number: restore.record.number,
        digest: Digest::of(text.as_bytes()).hex().to_owned(),
        lines,
        hazards,
    }
}
