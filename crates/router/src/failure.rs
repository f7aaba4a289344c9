//! The reasons for which the router answers a request itself.

use http::StatusCode;

/// Why a request failed. The message is the response body, so it contains no input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the request must name exactly one valid host")]
    Host,
    #[error("the request path is invalid or ambiguous")]
    Path,
    #[error(
        "the request must have either Content-Length or Transfer-Encoding: chunked, and a chunked request must not be pipelined"
    )]
    Framing,
    #[error("the request body is incomplete or malformed")]
    Body,
    #[error("a user name and password are required")]
    Unauthorized,
    #[error("this address is not allowed")]
    Forbidden,
    #[error("no route matches this host and path")]
    NoRoute,
    #[error("the CONNECT method is not supported")]
    Connect,
    #[error("timed out waiting for the request body")]
    BodyTimeout,
    #[error("the request body is larger than the route allows")]
    TooLarge,
    #[error("too many login attempts; try again later")]
    TooManyLogins,
    /// Holds the seconds until the client may send a request.
    #[error("too many requests; try again later")]
    RateLimited(u32),
    #[error("the authentication service is unavailable")]
    AuthUnavailable,
    #[error("the TLS handshake with the service failed")]
    Handshake,
    #[error("failed to connect to the service")]
    Unreachable,
    #[error("the service closed the connection without a response")]
    Unanswered,
    #[error("the service sent an invalid or incomplete response")]
    BadResponse,
    #[error("the service has no ready task")]
    NoBackend,
    #[error("the service is down for maintenance")]
    Maintenance,
    #[error("the router is at its connection limit")]
    Overloaded,
    #[error("timed out waiting for the service")]
    Timeout,
}

impl Failure {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Host | Self::Path | Self::Framing | Self::Body => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::Connect => StatusCode::NOT_IMPLEMENTED,
            Self::BodyTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooManyLogins | Self::RateLimited(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::Unreachable | Self::Handshake | Self::Unanswered | Self::BadResponse => {
                StatusCode::BAD_GATEWAY
            }
            Self::NoBackend | Self::Maintenance | Self::AuthUnavailable | Self::Overloaded => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// Returns whether the rest of the connection's input cannot be trusted to start a request.
    pub(crate) fn closes_connection(self) -> bool {
        matches!(
            self,
            Self::Framing | Self::Body | Self::Connect | Self::BodyTimeout | Self::TooLarge
        )
    }
}
