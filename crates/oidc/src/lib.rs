//! Signs people in with OpenID Connect, using the authorization code flow with PKCE.
//!
//! Nothing is stored or cached. Each step reads the provider's current settings and keys, so keys
//! can rotate at any time, and one manager can finish a sign-in that another has started.

mod claims;
mod flow;
mod transport;

pub use self::{
    claims::Account,
    flow::{Attempt, Flow},
};

/// No message contains a secret, a code or a token.
#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    /// The provider cannot be reached, or its settings are wrong.
    #[error("{0}")]
    Provider(String),
    /// The provider's answer does not identify a person.
    #[error("{0}")]
    Refused(String),
}
