//! DNS lookups, and the providers that publish the records of DNS-01 challenges.

pub mod cloudflare;
mod provider;
mod resolver;
pub mod rfc2136;

pub use provider::{Edit, ParseProviderError, Provider, TsigAlgorithm, TxtRecord, parse_server};
pub use resolver::Resolver;
