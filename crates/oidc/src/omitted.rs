//! Replaces the sign-in in a build without the feature `protocol`.

use std::{convert::Infallible, marker::PhantomData};

use shoal_types::object::team::Provider;

use crate::{Account, Attempt, OidcError};

/// No value of this type exists.
pub struct Flow<'a>(Infallible, PhantomData<&'a Provider>);

#[expect(clippy::unused_async, reason = "the signatures of the real flow")]
impl<'a> Flow<'a> {
    pub async fn discover(_provider: &'a Provider, _host: &str) -> Result<Self, OidcError> {
        Err(OidcError::Provider(
            "this manager runs the quick build, which omits OpenID Connect: install a release, \
             or run deploy/install.sh"
                .to_owned(),
        ))
    }

    pub fn url(&self, _attempt: Attempt<'_>) -> String {
        match self.0 {}
    }

    pub async fn check_client(&self) -> Result<(), OidcError> {
        match self.0 {}
    }

    pub async fn finish(&self, _attempt: Attempt<'_>, _code: &str) -> Result<Account, OidcError> {
        match self.0 {}
    }
}
