//! What an operation gets from its caller.

use std::{future::pending, rc::Rc, sync::Arc};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use shoal_api_types::{client::Client, wire::ServiceSpec};
use shoal_types::unattended::Job;

use crate::{
    error::{Error, Result},
    model::{
        build::{BuildInputs, BuildSpec},
        event::{Channel, Event, ProgressLines, Reporter, Silent},
    },
};

/// Resolves to the error with which the operation ends.
pub type Cancellation = LocalBoxFuture<'static, Error>;
/// The ID of an image, and the files that it was made from.
pub type Built = (String, Arc<dyn BuildInputs>);

/// The program that runs an operation. The defaults suit a server, which has neither the user's
/// files nor the user's credentials.
pub trait Caller {
    /// Returns the name for the history.
    fn user(&self) -> String;

    /// Returns the leader's request, if this is an automatic update.
    fn job(&self) -> Option<&Job> {
        None
    }

    /// Returns the encoded credentials for the image of `spec`.
    fn registry_auth(&self, _spec: &ServiceSpec) -> Result<Option<String>> {
        Ok(None)
    }

    fn build<'a>(
        &'a self,
        _api: &'a Client,
        _spec: BuildSpec,
    ) -> LocalBoxFuture<'a, Result<Built>> {
        async { Err(Error::message("this program cannot build images")) }.boxed_local()
    }

    /// Announces a call of [`Self::build`], whose connection can open in the meantime.
    fn expect_build(&self, _api: &Client) {}

    /// Asks a question that arises during a change. Without an answer, the result is `false`.
    fn confirm(&self, _question: String) -> LocalBoxFuture<'static, bool> {
        async { false }.boxed_local()
    }

    /// Returns once the plan may change production, after any rehearsal.
    fn before_change(&self) -> LocalBoxFuture<'_, Result> {
        async { Ok(()) }.boxed_local()
    }

    /// Starts to listen for a request to end work that must clean up first.
    fn cancellation(&self) -> Cancellation {
        pending().boxed_local()
    }

    /// Returns whether a [cancellation](Self::cancellation) is a person's wish to take a change
    /// back. A closed terminal is not.
    fn wants_undo(&self, _cancellation: &Error) -> bool {
        false
    }

    /// Starts to listen for a request to stop watching work that continues in the cluster.
    fn interruption(&self) -> Cancellation {
        pending().boxed_local()
    }
}

/// A client of the API, with the caller's reporter and services.
#[derive(Clone, derive_more::Deref)]
pub struct Context {
    #[deref]
    pub api: Client,
    pub reporter: Rc<dyn Reporter>,
    pub caller: Rc<dyn Caller>,
}

impl Context {
    /// Returns a context in which a token for a pattern acts on `stack`.
    #[must_use]
    pub fn for_stack(&self, stack: &str) -> Self {
        Self {
            api: self.api.clone().with_stack(stack),
            ..self.clone()
        }
    }

    pub(crate) fn muted(&self) -> Self {
        Self {
            reporter: Rc::new(Silent),
            ..self.clone()
        }
    }

    pub fn line(&self, text: impl AsRef<str>) -> Result {
        self.report(Event::Line(text.as_ref()))
    }

    pub fn note(&self, text: impl AsRef<str>) {
        let _ = self.report(Event::Note(text.as_ref()));
    }

    pub fn notes(&self, all: impl IntoIterator<Item = impl AsRef<str>>) {
        for text in all {
            self.note(text);
        }
    }

    pub fn board(&self, channel: Channel, quiet: bool) -> Box<dyn ProgressLines> {
        if quiet {
            Box::new(Silent)
        } else {
            self.progress(channel)
        }
    }

    pub(super) fn credentials(&self, spec: &ServiceSpec, are_sent: bool) -> Result<Option<String>> {
        if are_sent {
            self.caller.registry_auth(spec)
        } else {
            Ok(None)
        }
    }
}

impl Reporter for Context {
    fn report(&self, event: Event<'_>) -> Result {
        self.reporter.report(event)
    }

    fn progress(&self, channel: Channel) -> Box<dyn ProgressLines> {
        self.reporter.progress(channel)
    }
}
