//! Signs people in with OpenID Connect, using the authorization code flow with PKCE.
//!
//! Nothing is stored or cached. Each step reads the provider's current settings and keys, so keys
//! can rotate at any time, and one manager can finish a sign-in that another has started.

#[cfg(feature = "protocol")]
mod claims;
#[cfg_attr(not(feature = "protocol"), path = "omitted.rs")]
mod flow;
#[cfg(feature = "protocol")]
mod transport;

use std::collections::BTreeSet;

pub use self::flow::Flow;

/// The random values of one sign-in, which the browser keeps between the steps.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    pub state: &'a str,
    pub nonce: &'a str,
    /// It must have 43 to 128 characters.
    pub verifier: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Verified by the provider, and in lowercase.
    pub address: String,
    pub subject: String,
    pub groups: BTreeSet<String>,
}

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
