use std::time::Duration;

/// Why a call failed, in words for users.
///
/// Text from the forge is cut to one short line, and never contains the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgeError {
    /// An argument is unusable, so no request was sent.
    #[error("{0}")]
    Invalid(&'static str),
    #[error("the forge does not accept the token: it is wrong, revoked or expired, so replace it")]
    BadToken,
    #[error("the forge denied access ({message}): the token needs {needs}")]
    Denied {
        message: String,
        needs: &'static str,
    },
    /// Forges also give this answer for what the token may not see.
    #[error("the forge has no {path} ({message}): check the name, and that the token has {needs}")]
    NotFound {
        path: String,
        message: String,
        needs: &'static str,
    },
    /// The text omits the delay, so that it stays the same for as long as the limit lasts.
    #[error("the token has reached the forge's rate limit: requests resume when the limit ends")]
    RateLimited { retry_after: Duration },
    /// There was no answer, or the server has failed.
    #[error("cannot reach the forge: {reason}")]
    Unreachable { reason: String },
    #[error("the forge refused the request with status {status} ({message})")]
    Refused { status: u16, message: String },
    #[error("cannot use the forge's answer ({reason}): check the forge's address and kind")]
    Malformed { reason: String },
    #[error("the forge's answer has more than {limit} {unit}, which is more than Shoal reads")]
    TooLarge { limit: usize, unit: &'static str },
    #[error("the address does not answer like GitHub, GitLab or Gitea: check it, or name the kind")]
    UnknownKind,
}
