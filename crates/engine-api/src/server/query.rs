//! Query parameters, parsed as Docker does.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use http::request::Parts;
use shoal_api_types::percent;
use shoal_types::{Timestamp, Version};

use super::{
    error::{ApiError, ApiResult},
    filters::{Filters, parse_time},
};

/// The parameters of a request, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query {
    pairs: Vec<(String, String)>,
    /// The client is Shoal's CLI, whose user can correct a typo.
    is_strict: bool,
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let agent = parts.headers.get(http::header::USER_AGENT);
        Ok(Self {
            is_strict: agent.is_some_and(|agent| agent.as_bytes().starts_with(b"shoal-cli/")),
            ..Self::parse(parts.uri.query().unwrap_or_default())
        })
    }
}

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (percent::decode_form(key), percent::decode_form(value))
        });
        Self {
            pairs: pairs.collect(),
            is_strict: false,
        }
    }

    /// Empty when absent.
    pub(crate) fn text(&self, key: &str) -> &str {
        let found = self.pairs.iter().find(|(k, _)| k == key);
        found.map_or("", |(_, value)| value.as_str())
    }

    pub(crate) fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs
            .iter()
            .filter(move |(k, _)| k == key)
            .map(|(_, v)| v.as_str())
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.pairs.iter().any(|(k, _)| k == key)
    }

    /// Every value is true except a few words (moby `daemon/server/httputils/form.go`).
    pub(crate) fn flag(&self, key: &str) -> bool {
        let value = self.text(key).trim().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    pub(crate) fn filters(&self, known: &[&str]) -> ApiResult<Filters> {
        self.any_filters()?.only(known)
    }

    pub(crate) fn any_filters(&self) -> ApiResult<Filters> {
        Filters::parse(self.text("filters"), self.is_strict)
    }

    /// Returns the object version that an update is based on.
    pub(crate) fn version(&self, kind: &str) -> ApiResult<Version> {
        let text = self.text("version");
        text.parse().map(Version).map_err(|_| {
            ApiError::bad_request(format!(
                "invalid {kind} version '{text}': expected a number"
            ))
        })
    }

    /// Seconds since the epoch with up to nine digits of fraction, or RFC 3339; `None` when absent.
    pub(crate) fn time(&self, key: &str) -> ApiResult<Option<Timestamp>> {
        let text = self.text(key);
        if text.is_empty() || text == "0" {
            return Ok(None);
        }
        let invalid = || ApiError::bad_request(format!("invalid value for \"{key}\": {text:?}"));
        parse_time(text).map(Some).ok_or_else(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_strings_are_parsed_the_same_way_as_in_docker() {
        let query = Query::parse("a=1&b=%7B%22x%22%7D+y&c&d=False&changes=1&changes=2&e=%zz");
        assert!(query.flag("a") && !query.flag("c") && !query.flag("d") && !query.flag("nope"));
        assert_eq!(query.text("b"), "{\"x\"} y");
        assert_eq!(query.all("changes").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(query.text("e"), "%zz");
    }

    #[test]
    fn a_time_parameter_can_be_unix_seconds_or_rfc_3339() {
        let time = |text: &str| Query::parse(&format!("since={text}")).time("since");
        assert_eq!(
            time("12.5"),
            Ok(Some(Timestamp::from_unix(12, 500_000_000)))
        );
        assert_eq!(
            time("1970-01-01T00:00:12Z"),
            Ok(Some(Timestamp::from_unix(12, 0)))
        );
        assert_eq!(time(""), Ok(None));
        assert_eq!(time("0"), Ok(None));
        assert!(time("soon").is_err());
        assert!(time("1.x").is_err());
    }
}
