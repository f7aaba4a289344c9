//! Runs rollbacks and plans restores for the web page, in `shoal web` or in a daemon.
//!
//! It checks no URLs, since a daemon would send those requests on a viewer's behalf.

use std::{cell::Cell, rc::Rc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use shoal_api_types::{
    client::Client,
    wire::{ProjectRestorePlan, ProjectRestoreRequest, ServiceSpec},
};
use shoal_image_name::digest::Digest;
use shoal_project::{
    error::{Error, Result},
    model::{
        changes,
        event::{Event, Reporter},
        journal::Origin,
        options::Options,
    },
    ops::{restore, rollback},
    plan::{
        hazards::{self, view::View},
        proposal::Proposal,
        safety::Safety,
        summary::Summary,
    },
    platform::local_user,
    run::context::{Caller, Context},
};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};

use crate::threads::{OwnLogin, spawn};

const PLAN_TIMEOUT: Duration = Duration::from_secs(30);
/// A viewer cannot interrupt a rollback, so it must not hold the lease forever.
const TIMEOUT: Duration = Duration::from_hours(1);

/// A plan, or the reason why there is none.
pub(crate) type PlanResult = Result<RollbackPlan, String>;

pub(crate) struct RollbackRequest {
    /// The viewer's connection. The rollback has no other access.
    pub api: Client,
    pub stack: String,
    /// The name of the viewer who has confirmed the rollback.
    pub owner: String,
    /// `None` selects the deployment before the running one.
    pub number: Option<u64>,
    /// The digest of the plan that the viewer has confirmed.
    pub confirmed: Option<String>,
    /// The number of hazards that the viewer has accepted.
    pub accepted: usize,
    /// The viewer is the user who runs this process.
    pub is_local: bool,
    pub _login: Option<OwnLogin>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RollbackPlan {
    pub number: u64,
    pub hazards: Vec<String>,
    pub lines: Vec<String>,
    /// Identifies the plan and the versions of the services that it was made for.
    pub digest: String,
}

#[derive(Debug, Clone)]
pub(crate) struct RestorePlan {
    pub plan: ProjectRestorePlan,
    /// The ID and the text of each.
    pub hazards: Vec<(String, String)>,
}

/// Describes the changes from `old` to `new`.
pub(crate) fn describe(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let hazards = hazards::find(&View::of_update(old, new)).into_iter();
    hazards
        .map(|hazard| format!("WARNING: {}", hazard.text))
        .chain(changes::describe(Some(old), new, &[]))
        .collect()
}

/// Plans a rollback. If the request is confirmed, it also starts the rollback, which continues
/// when the future has ended or is dropped.
pub(crate) fn roll_back(request: RollbackRequest) -> BoxFuture<'static, PlanResult> {
    Box::pin(async move {
        let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
        spawn(&request.owner.clone(), move || {
            let viewer = Rc::new(Viewer {
                is_local: request.is_local,
                sender: Cell::new(Some(sender)),
                plan: Cell::default(),
            });
            // After the start, the history reports an error.
            if let Err(error) = runtime.block_on(run(request, &viewer).boxed_local()) {
                viewer.reply(Err(error.to_string()));
            }
        })?;

        receiver
            .await
            .unwrap_or_else(|_| Err("The rollback has ended unexpectedly.".to_owned()))
    })
}

/// Plans a restore. The leader performs it, so it needs no thread afterwards.
pub(crate) async fn plan_restore(
    api: &Client,
    stack: &str,
    request: ProjectRestoreRequest,
) -> Result<RestorePlan, String> {
    let (api, stack) = (api.clone().with_own_connections(), stack.to_owned());
    let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
    spawn("", move || {
        let viewer = Rc::new(Viewer::default());
        let cx = Context {
            api,
            reporter: viewer.clone(),
            caller: viewer,
        };
        let mut sender = sender;
        let planned = runtime.block_on(async {
            // Reading a backup can take long, so the viewer decides how long to wait.
            tokio::select! {
                planned = restore::plan(&cx, &stack, request).boxed_local() => planned.map_err(|error| error.to_string()),
                () = sender.closed() => Err(String::new()),
            }
        });

        let _ = sender.send(planned.map(|own| {
            RestorePlan {
                plan: own.plan,
                hazards: own
                    .hazards
                    .into_iter()
                    .map(|hazard| (hazard.id, hazard.text))
                    .collect(),
            }
        }));
    })?;

    receiver
        .await
        .unwrap_or_else(|_| Err("Planning has ended unexpectedly.".to_owned()))
}

/// The person behind a request. The registry credentials of this process are not theirs.
#[derive(Default)]
struct Viewer {
    is_local: bool,
    sender: Cell<Option<oneshot::Sender<PlanResult>>>,
    /// The reply when the rollback starts.
    plan: Cell<RollbackPlan>,
}

impl Viewer {
    fn reply(&self, result: PlanResult) {
        // The viewer may have closed the tab.
        let _ = self.sender.take().map(|sender| sender.send(result));
    }
}

impl Reporter for Viewer {
    fn report(&self, event: Event<'_>) -> Result {
        if matches!(event, Event::Started) {
            self.reply(Ok(self.plan.take()));
        }
        Ok(())
    }
}

impl Caller for Viewer {
    fn user(&self) -> String {
        if self.is_local {
            local_user()
        } else {
            String::new()
        }
    }
}

async fn run(request: RollbackRequest, viewer: &Rc<Viewer>) -> Result {
    let too_slow = |_| Error::message("The cluster did not respond in time.");
    let cx = &Context {
        api: request
            .api
            .with_own_connections()
            .with_stack(&request.stack),
        reporter: viewer.clone(),
        caller: viewer.clone(),
    };

    let planning = rollback::plan(
        cx,
        &request.stack,
        request.number,
        false,
        Options::default(),
    )
    .boxed_local();
    let mut proposal = timeout(PLAN_TIMEOUT, planning).await.map_err(too_slow)??;
    let plan = shown(&proposal);
    let Some(confirmed) = request.confirmed else {
        viewer.reply(Ok(plan));
        return Ok(());
    };
    if confirmed != plan.digest {
        return Err(Error::message(
            "The project has changed since this plan was shown, so nothing was rolled back. Reload the page.",
        ));
    }

    if request.accepted < proposal.hazards.len() {
        return Err(Error::message(
            "Nothing was rolled back. Accept each hazard first.",
        ));
    }
    let safety = Safety::accepting(&proposal.hazards);

    viewer.plan.set(plan);
    proposal.origin = Origin::caused_by("web page");
    timeout(TIMEOUT, proposal.apply(cx, &safety))
        .await
        .map_err(too_slow)?
}

fn shown(proposal: &Proposal) -> RollbackPlan {
    let record = proposal.restored.clone().unwrap_or_default();
    let lines = Summary {
        hazards: &[],
        ..proposal.summary()
    }
    .lines();
    let hazards: Vec<_> = proposal
        .hazards
        .iter()
        .map(|hazard| hazard.text.clone())
        .collect();
    let services = proposal.survey.existing.services.iter();
    let mut versions: Vec<_> = services
        .map(|service| (&service.id, service.version))
        .collect();
    versions.sort_unstable();

    let text = format!(
        "{} {versions:?} {hazards:?} {:?}",
        record.id,
        proposal.plan.lines()
    );
    RollbackPlan {
        number: record.number,
        digest: Digest::of(text.as_bytes()).hex().to_owned(),
        lines,
        hazards,
    }
}
