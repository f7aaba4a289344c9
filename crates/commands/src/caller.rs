//! The command line as a caller of the engine for projects.

use std::{
    io::{self, IsTerminal as _},
    rc::Rc,
};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use shoal_api_types::{client::Client, wire::ServiceSpec};
use shoal_project::{
    model::build::BuildSpec,
    platform::local_user,
    run::context::{Built, Caller, Cancellation, Context},
};
use shoal_types::unattended::Job;

use crate::{
    build,
    config::Config,
    container::{Signals, ended_by},
    error::{CliError, Result, status_of},
    output::Terminal,
    platform, service,
    session::Session,
};

pub(crate) struct CommandLine {
    pub(crate) session: Session,
    pub(crate) job: Option<Job>,
    pub(crate) builders: build::connections::Connections,
}

impl Session {
    /// Returns a context that prints its events, and uses this machine's files and credentials.
    pub(crate) fn engine(&self) -> Context {
        Context {
            api: self.api.clone(),
            reporter: Rc::new(Terminal),
            caller: Rc::new(CommandLine {
                builders: Default::default(),
                session: self.clone(),
                job: None,
            }),
        }
    }

    /// Returns a session without the user's configuration.
    pub(crate) fn bare(api: &Client) -> Self {
        Self {
            api: api.clone(),
            config: Config::default(),
            context: String::new(),
        }
    }
}

impl Caller for CommandLine {
    fn user(&self) -> String {
        match self.job.as_ref().map(|job| job.reference.as_str()) {
            None => local_user(),
            Some("") => "cluster".to_owned(),
            Some(reference) => format!("git:{reference:.40}"),
        }
    }

    fn job(&self) -> Option<&Job> {
        self.job.as_ref()
    }

    fn registry_auth(&self, spec: &ServiceSpec) -> Result<Option<String>> {
        service::registry_auth(&self.session, spec, true)
    }

    fn build<'a>(&'a self, api: &'a Client, spec: BuildSpec) -> LocalBoxFuture<'a, Result<Built>> {
        let session = Session {
            api: api.clone(),
            ..self.session.clone()
        };
        async move { build::image(&session, spec, self.builders.take().await).await }.boxed_local()
    }

    fn expect_build(&self, api: &Client) {
        self.builders.open(api);
    }

    fn confirm(&self, question: String) -> LocalBoxFuture<'static, bool> {
        // This thread must keep renewing the lease.
        let (sender, answer) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || sender.send(crate::output::confirm(&question).unwrap_or(false)));
        async { answer.await.unwrap_or(false) }.boxed_local()
    }

    #[cfg(unix)]
    fn before_change(&self) -> LocalBoxFuture<'_, Result> {
        use shoal_types::unattended::GATE;
        use tokio::{io::AsyncReadExt as _, net::UnixStream};

        async {
            if self.job.iter().any(|job| job.commit.is_some()) {
                let answer = async { UnixStream::connect(GATE).await?.read_u8().await };
                answer
                    .await
                    .map_err(CliError::file("check for a newer commit"))?;
            }
            Ok(())
        }
        .boxed_local()
    }

    fn cancellation(&self) -> Cancellation {
        first_of(catch_signals())
    }

    fn wants_undo(&self, cancellation: &CliError) -> bool {
        let ctrl_c = ended_by(platform::SignalName::SIGINT);
        status_of(cancellation) == status_of(&ctrl_c)
    }

    fn interruption(&self) -> Cancellation {
        first_of(Signals::catch(&[platform::SignalName::SIGINT]))
    }
}

fn first_of(mut signals: Signals) -> Cancellation {
    async move { ended_by(signals.next().await) }.boxed_local()
}

/// Catches SIGHUP only if the command does not run under `nohup`, which ignores that signal and
/// redirects the output. Only Linux tells whether a signal is ignored.
fn catch_signals() -> Signals {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    if ignored.map_or_else(|| io::stdout().is_terminal(), |mask| mask & 1 == 0) {
        Signals::catch(platform::FATAL_SIGNALS)
    } else {
        Signals::catch(platform::INTERRUPT_SIGNALS)
    }
}
