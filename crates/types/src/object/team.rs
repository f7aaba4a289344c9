//! The web page's host name, the people who may sign in, and their logins.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Grant, Sensitive};
use crate::{Timestamp, spec::Route};

/// Starts the name of a member that stands for a group of the provider.
pub const GROUP: &str = "group:";
/// The page's path to which the provider sends the browser back.
pub const CALLBACK: &str = "/ui/callback";
/// The most bytes of an address or of a group's name.
pub const MAX_NAME: usize = 200;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Team {
    /// The route on which the routers serve the web page.
    pub page: Option<Route>,
    pub provider: Option<Provider>,
    /// By lowercase address, or by [`GROUP`] and a name.
    pub members: BTreeMap<String, Member>,
    /// The addresses that no group admits, each with its [`Person::subject`] if that is known.
    pub removed: BTreeMap<String, String>,
    /// The subjects of removed accounts whose address was added again. No group admits them either.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub readded: BTreeSet<String>,
}

/// An OpenID Connect provider, and the cluster's registration with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provider {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Sensitive,
    /// Further root certificates, in PEM.
    pub roots: String,
    /// The scopes besides `openid` and `email`.
    pub scopes: Vec<String>,
    pub groups_claim: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub grant: Grant,
    pub creator: Creator,
}

/// The creator of a token or member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Creator {
    /// The user name that a client without a token has reported. It is not verified.
    pub user: String,
    /// The token that was used, after the tokens that led to its own creation.
    pub tokens: Vec<String>,
}

impl Creator {
    pub fn name(&self) -> &str {
        self.tokens.last().unwrap_or(&self.user)
    }
}

/// The provider's claims at a person's last sign-in. It belongs to a token that is named after
/// the address, and that has no text except those of its logins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Person {
    /// The provider's permanent ID of the account. Empty after a change of the provider.
    pub subject: String,
    /// Only the groups that were members.
    pub groups: BTreeSet<String>,
    /// The person has signed in as an administrator at some time.
    pub was_admin: bool,
}

/// A further, short-lived text of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub digest: [u8; 32],
    pub expires_at: Timestamp,
}

impl Login {
    pub const LIFETIME: Duration = Duration::from_hours(12);
}

/// Returns whether `name` is an email address, which only the token of a person is named after.
/// It must be ASCII, so that no other address looks the same or has the same lowercase form.
pub fn is_address(name: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._+-'=#%&".contains(&byte))
    };
    name.len() <= MAX_NAME
        && name
            .split_once('@')
            .is_some_and(|(user, domain)| is_part(user) && is_part(domain))
}
