//! Plans restores and describes updates for the web page, in `shoal web` or in a daemon.

use std::rc::Rc;

use futures_util::FutureExt as _;
use shoal_api_types::{
    client::Client,
    wire::{ProjectRestorePlan, ProjectRestoreRequest, ServiceSpec},
};
use shoal_project::{
    model::{changes, event::Silent},
    ops::restore,
    plan::hazards::{self, view::View},
    run::context::{Caller, Context},
};
use tokio::{runtime::Handle, sync::oneshot};

use crate::threads::spawn;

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

/// Plans a restore. The leader performs it, so it needs no thread afterwards.
pub(crate) async fn plan_restore(
    api: &Client,
    stack: &str,
    request: ProjectRestoreRequest,
) -> Result<RestorePlan, String> {
    let (api, stack) = (api.clone().with_own_connections(), stack.to_owned());
    let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
    spawn("", move || {
        let cx = Context {
            api,
            reporter: Rc::new(Silent),
            caller: Rc::new(Viewer),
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

/// A plan records no name.
struct Viewer;

impl Caller for Viewer {
    fn user(&self) -> String {
        String::new()
    }
}
