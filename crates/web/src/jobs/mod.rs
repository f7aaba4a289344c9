//! Plans and performs each [`Job`] with the viewer's token, through the same functions of the crate
//! `project` and the same requests as its command.

mod cluster;
mod create;
pub(crate) mod operations;
mod project;
mod run;
mod updates;
mod wording;

use std::{rc::Rc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, LocalBoxFuture},
};
use shoal_project::{
    error::{Error, Result},
    run::context::Context,
};
use tokio::{runtime::Handle, sync::oneshot, time::sleep};

pub(crate) use self::run::Request;
use self::run::Run;
use crate::{
    job::{Job, Reply},
    threads,
};

/// A viewer cannot interrupt an operation, so it must not hold a lease forever.
const TIMEOUT: Duration = Duration::from_hours(3);

/// Handles a form. Dropping the future cancels a plan, but not a job that is confirmed.
pub(crate) fn submit(request: Request) -> BoxFuture<'static, Reply> {
    let failed = |status, text| Reply {
        error: Some((status, text)),
        ..Reply::default()
    };
    let (role, required) = (request.viewer.role, request.job.about().role);
    if role < required {
        let reply = failed(
            403,
            format!("This requires the {required} role, but your role is {role}."),
        );
        return Box::pin(async { reply });
    }

    let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
    let (is_awaited, abandoned) = oneshot::channel::<()>();
    let started = threads::spawn(&request.viewer.name.clone(), move || {
        let run = Rc::new(Run::new(request, sender));
        let cx = run.context();
        let result = runtime.block_on(async {
            tokio::select! {
                result = perform(&cx, &run) => result,
                _ = abandoned, if !run.form.is_set("plan") => Err(Error::Reported),
                () = sleep(TIMEOUT) => Err(Error::message("timed out after three hours")),
            }
        });
        run.finish(result);
    });

    Box::pin(async move {
        let _is_awaited = is_awaited;
        match started {
            Ok(()) => receiver
                .await
                .unwrap_or_else(|_| failed(500, "Planning has ended unexpectedly.".to_owned())),
            Err(error) => failed(429, error),
        }
    })
}

fn perform<'a>(cx: &'a Context, run: &'a Run) -> LocalBoxFuture<'a, Result> {
    let work = match run.job {
        Job::Create => create::run(cx, run).boxed_local(),
        Job::Commit => updates::newest_commit(cx, run).boxed_local(),
        Job::Images => updates::newest_images(cx, run).boxed_local(),
        Job::Decide => updates::decide(cx, run).boxed_local(),
        Job::Rollback => project::roll_back(cx, run).boxed_local(),
        Job::Cancel => project::cancel(cx, run).boxed_local(),
        Job::SetVariable | Job::UnsetVariable => project::variable(cx, run).boxed_local(),
        Job::Scale | Job::Stop | Job::Start => project::adjust(cx, run).boxed_local(),
        Job::Remove => project::remove(cx, run).boxed_local(),
        Job::Backup => project::back_up(cx, run).boxed_local(),
        Job::MaintenanceOn | Job::MaintenanceOff => project::maintenance(cx, run).boxed_local(),
        Job::AddAlert => cluster::add_alert(cx, run).boxed_local(),
        Job::TestAlert | Job::RemoveAlert => cluster::use_alert(cx, run).boxed_local(),
        Job::AddMember => cluster::add_member(cx, run).boxed_local(),
        Job::RemoveMember => cluster::remove_member(cx, run).boxed_local(),
        Job::Login => cluster::login(cx, run).boxed_local(),
    };
    Box::pin(async move {
        if run.job.is_of_project() {
            project::require(cx, run.target()).await?;
        }
        work.await
    })
}
