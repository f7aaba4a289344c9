//! The input of the views.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use shoal_api_types::wire;

use crate::{job::Operation, location::Location};

/// The address of a page and the viewer who requested it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Frame {
    pub(crate) location: Location,
    /// The views offer only the actions that this identity may perform. Its name is empty if the viewer has no token.
    pub(crate) viewer: wire::Identity,
    /// The name under which the user of `shoal web` knows the cluster, or an empty string.
    pub(crate) context: String,
}

/// The data of one view.
#[derive(Debug, Clone)]
pub(crate) enum Page {
    /// The event stream will send the content.
    Loading,
    Loaded(Box<Data>),
    /// The data could not be loaded. `status` is an HTTP status.
    Error {
        status: u16,
        message: String,
    },
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Data {
    /// The response to [`Location::overview_query`].
    pub(crate) overview: wire::Overview,
    /// The usage of the service in the service view, if it could be loaded.
    pub(crate) history: Option<wire::UsageHistory>,
    /// The recent events in the events view, oldest first.
    pub(crate) events: VecDeque<wire::Event>,
    pub(crate) details: Details,
    /// The viewer's own operations, newest first.
    pub(crate) operations: Vec<Arc<Operation>>,
    pub(crate) team: wire::Team,
    pub(crate) tokens: Vec<wire::Token>,
    pub(crate) alerts: Vec<wire::Alert>,
    pub(crate) points: Option<Result<Points, String>>,
}

/// The content of the view of restore points.
#[derive(Debug, Clone)]
pub(crate) enum Points {
    List(wire::RestorePointList),
    Plan(crate::deployer::RestorePlan),
}

/// What the views of a stack or a service show in addition to the overview.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Details {
    pub(crate) deployments: Option<Result<wire::DeploymentHistory, String>>,
    pub(crate) follow: Option<wire::FollowStatus>,
    pub(crate) requests: Option<Result<wire::ProjectRequests, String>>,
    /// The current or last restore of the stack.
    pub(crate) restore: Option<wire::ProjectRestoreStatus>,
    /// The names of the variables, each with whether the cluster stores its value.
    pub(crate) variables: BTreeMap<String, bool>,
    /// The name of each stored variable, with the only service that it applies to, if any.
    pub(crate) scopes: Vec<(String, String)>,
    /// The stored variables that some service has not received yet.
    pub(crate) pending_variables: Vec<String>,

    /// The changes that rolling back the service would make.
    pub(crate) reverted: Vec<String>,
}

/// One line of a task's output.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogLine {
    pub(crate) time: wire::Time,
    /// The task's name, such as `web.1`.
    pub(crate) task: String,
    pub(crate) stderr: bool,
    pub(crate) text: String,
}

/// The page for a viewer who is not signed in.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SignIn<'a> {
    /// A form for a token, with the reason why the last one was refused.
    Token {
        error: Option<&'a str>,
        /// The host name of the provider, if people can sign in with one.
        provider: Option<&'a str>,
    },
    /// The page of `shoal web`, whose link works only once.
    LinkUsed,
}
