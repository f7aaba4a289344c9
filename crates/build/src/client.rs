//! Who wants something built: what a build needs of them, and what it tells them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use shoal_engine::{Tree, image::RegistryAuth};
use tokio::net::UnixStream;

use crate::{Warning, parse::Lines};

/// One end of a build. The other knows neither HTTP nor a protocol.
pub trait Client: Send + Sync + 'static {
    /// The files that a build may copy, but for those that the `ignored` lines of a `.dockerignore` leave out. With `paths`, these
    /// and what their links lead to are enough. Asked for only if something is copied.
    fn context<'a>(
        &'a self,
        paths: &'a [&'a str],
        ignored: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, String>>;

    /// The files of a [`Context::Lent`](crate::Context::Lent). Asked for once.
    fn named_context<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Tree>, String>> {
        let problem = format!("the client lends no context {name}");
        Box::pin(std::future::ready(Err(problem)))
    }

    /// `None`: there is no secret of that name.
    fn secret<'a>(&'a self, _id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, String>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Says why there is no SSH agent of this name, if there is none.
    fn has_agent<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>> {
        let problem = format!("no SSH key {id:?} forwarded from the client");
        Box::pin(std::future::ready(Err(problem)))
    }

    /// Brings what a program says to the SSH agent of this name, and its answers back, until one of them ends.
    fn agent(&self, _id: String, _program: UnixStream) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// What a registry is to be told.
    fn login<'a>(&'a self, _host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
        Box::pin(std::future::ready(None))
    }

    /// Must not wait.
    fn tell(&self, event: Event<'_>);
}

/// Names a step within its build.
pub type StepId = u32;

/// What happens while something is built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<'a> {
    Begun {
        /// From 1.
        step: StepId,
        /// Instructions of all stages that are needed.
        total: u32,
        /// `RUN make`.
        source: &'a str,
        /// `build 2/4`: its stage, if there are several, and its place in it.
        place: &'a str,
        /// It changes the image's configuration alone, which takes no time.
        is_setting: bool,
        lines: Lines,
    },
    /// Something that takes time within a step, such as a layer that is pulled.
    Progress {
        step: StepId,
        what: &'a str,
        id: &'a str,
        current: Option<u64>,
        total: Option<u64>,
    },
    Output {
        step: StepId,
        /// 1 or 2.
        stream: u8,
        bytes: &'a [u8],
    },
    Ended {
        step: StepId,
        /// Nothing had to be done.
        is_cached: bool,
        /// Id of what there is now; empty: nothing that has one.
        image: &'a str,
        error: Option<&'a str>,
    },
    /// A stage other than the target is complete.
    StageBuilt {
        /// The ID of its last step; empty if it has none.
        image: &'a str,
    },
    Warning(&'a Warning),
}
