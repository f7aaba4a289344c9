//! The error of a step, classified by its effect on the order.

use std::{error::Error, time::Duration};

use shoal_types::text::{error_chain, without_error_numbers};

/// The longest message in characters. Messages quote other servers, and are stored in the cluster's state.
const MAX_MESSAGE: usize = 500;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AcmeError {
    pub kind: ErrorKind,
    /// One line without control characters.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The step can be repeated, and the order stays open. The duration is the server's `Retry-After`, or zero.
    Unavailable(Duration),
    /// A rate limit of the CA was reached. The duration is its `Retry-After`, or zero.
    RateLimited(Duration),
    /// The TXT record of a challenge could not be added.
    DnsProvider,
    /// The CA rejected the request or the challenge.
    Rejected,
    /// The CA does not know the account, or has closed it.
    UnknownAccount,
}

impl AcmeError {
    pub fn new(kind: ErrorKind, message: &str) -> Self {
        let visible = |c: char| if c.is_control() { ' ' } else { c };
        let message = message.chars().take(MAX_MESSAGE).map(visible).collect();
        Self { kind, message }
    }

    pub fn unavailable(message: &str) -> Self {
        Self::new(ErrorKind::Unavailable(Duration::ZERO), message)
    }

    /// Returns an [`ErrorKind::Unavailable`] error: `failed to ACTION: CAUSE`.
    pub fn failed_to(action: &str, cause: &dyn Error) -> Self {
        let cause = without_error_numbers(&error_chain(cause));
        Self::unavailable(&format!("failed to {action}: {cause}"))
    }
}

impl From<rcgen::Error> for AcmeError {
    fn from(error: rcgen::Error) -> Self {
        Self::failed_to("create a key or certificate", &error)
    }
}

impl From<instant_acme::Error> for AcmeError {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::from(&problem),
            instant_acme::Error::Other(other) => match other.downcast::<Self>() {
                Ok(own) => *own,
                Err(other) => Self::failed_to("use the CA", &*other),
            },
            error => Self::failed_to("use the CA", &error),
        }
    }
}

impl From<&instant_acme::Problem> for AcmeError {
    fn from(problem: &instant_acme::Problem) -> Self {
        let urn = problem.r#type.as_deref().unwrap_or_default();
        let name = urn.rsplit(':').next().unwrap_or_default();
        let is_server_error = problem.status.is_some_and(|status| status >= 500);
        let detail = problem.detail.as_deref().unwrap_or("no details");
        let kind = match name {
            "rateLimited" => ErrorKind::RateLimited(Duration::ZERO),
            "accountDoesNotExist" => ErrorKind::UnknownAccount,
            "unauthorized" if is_closed_account(detail) => ErrorKind::UnknownAccount,
            // `orderNotReady` means that a former leader has finalized the order in the meantime.
            "badNonce" | "serverInternal" | "orderNotReady" => {
                ErrorKind::Unavailable(Duration::ZERO)
            }
            _ if is_server_error => ErrorKind::Unavailable(Duration::ZERO),
            _ => ErrorKind::Rejected,
        };
        Self::new(kind, &format!("the CA reports: {detail} ({name})"))
    }
}

/// RFC 8555 has no error type for a closed account, so only the text identifies it.
fn is_closed_account(detail: &str) -> bool {
    let detail = detail.to_ascii_lowercase();
    detail.contains("account") && (detail.contains("deactivated") || detail.contains("revoked"))
}
