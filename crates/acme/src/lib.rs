//! The ACME client, DNS providers, and the CA for local names.
//!
//! Each function performs one step and stores nothing. The manager decides when a step runs, and commits its result.

mod certificate;
mod client;
pub mod dns;
mod error;
mod https;
pub mod local;
mod probe;

use std::pin::Pin;

pub use certificate::{ANY_HOST, CertificateError, Validity, check_own, split_pem, validity};
pub use client::{ChallengeKind, Client, ExternalAccount, NewOrder, RenewalWindow};
pub use error::{AcmeError, ErrorKind};
pub use https::{Https, check_roots, is_https_url};
pub use probe::{Reach, probe};

/// A boxed future, which is compiled here and not in the crate that awaits it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
