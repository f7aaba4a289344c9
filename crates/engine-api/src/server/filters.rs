//! The `filters` parameter of lists.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, civil::DateTime, tz::TimeZone};
use serde_json::Value;
use shoal_types::Timestamp;

use super::error::{ApiError, ApiResult};

/// Filter values by key. An object must match every key, and any one value of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Filters {
    values: BTreeMap<String, Vec<String>>,
    /// Probable typos are refused even where dockerd accepts them.
    is_strict: bool,
}

impl Filters {
    /// Reads `{"key":{"value":true}}` or the older `{"key":["value"]}`, with any keys.
    pub(crate) fn parse(text: &str, is_strict: bool) -> ApiResult<Self> {
        let invalid = || ApiError::bad_request("invalid filter: expected a JSON object of lists");
        let object = match serde_json::from_str(if text.is_empty() { "null" } else { text }) {
            Ok(Value::Object(object)) => object,
            Ok(Value::Null) => serde_json::Map::new(),
            _ => return Err(invalid()),
        };

        let mut values = BTreeMap::new();
        for (key, given) in object {
            // As in dockerd, a value that is marked `false` still counts, unless it widens a prune.
            let widens = matches!(key.as_str(), "all" | "dangling");
            let given: BTreeSet<String> = match given {
                Value::Null => BTreeSet::new(),
                Value::Object(given) => given
                    .into_iter()
                    .filter(|(_, on)| !widens || on.as_bool() == Some(true))
                    .map(|(value, _)| value)
                    .collect(),
                Value::Array(given) => given
                    .into_iter()
                    .map(|v| v.as_str().map(str::to_owned).ok_or_else(invalid))
                    .collect::<ApiResult<_>>()?,
                _ => return Err(invalid()),
            };
            values.insert(key, Vec::from_iter(given));
        }
        Ok(Self { values, is_strict })
    }

    /// Rejects a key that is not in `known`.
    pub(crate) fn only(self, known: &[&str]) -> ApiResult<Self> {
        let Some(key) = self
            .values
            .keys()
            .find(|key| !known.contains(&key.as_str()))
        else {
            return Ok(self);
        };

        // Keys with a leading underscore are internal to Docker's client and daemon.
        let shown = known.iter().copied().filter(|key| !key.starts_with('_'));
        Err(ApiError::bad_request(format!(
            "invalid filter '{key}': valid filters are {}",
            shown.collect::<Vec<_>>().join(", ")
        )))
    }

    /// Like [`Self::only`], where dockerd accepts other keys.
    pub(crate) fn only_if_strict(self, known: &[&str]) -> ApiResult<Self> {
        if self.is_strict {
            self.only(known)
        } else {
            Ok(self)
        }
    }

    /// Whether `key` is present without a value. For some keys, dockerd then matches nothing.
    pub(crate) fn is_blank(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(Vec::is_empty)
    }

    pub(crate) fn get(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], Vec::as_slice)
    }

    /// Whether `key` has no value, or one for which `matches` is true.
    pub(crate) fn any(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let values = self.get(key);
        values.is_empty() || values.iter().any(|v| matches(v))
    }

    pub(crate) fn exact(&self, key: &str, value: &str) -> bool {
        self.any(key, |wanted| wanted == value)
    }

    /// Swarm's prefix match for names and IDs. Names are case-insensitive.
    pub(crate) fn prefix(&self, key: &str, value: &str) -> bool {
        let value = value.to_lowercase();
        self.any(key, |wanted| value.starts_with(&wanted.to_lowercase()))
    }

    /// Whether all `name` or `name=value` filters match.
    pub(crate) fn labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.get(key)
            .iter()
            .all(|wanted| match wanted.split_once('=') {
                None => labels.contains_key(wanted),
                Some((name, value)) => labels.get(name).is_some_and(|v| v == value),
            })
    }

    /// Whether the labels match the `label` filter, and are not excluded by the `label!` filter.
    pub(crate) fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_excluded = self.values.contains_key("label!") && self.labels("label!", labels);
        self.labels("label", labels) && !is_excluded
    }

    /// Returns the single `until` value: seconds since the epoch, a date, or a duration before `now` (`24h`, `1h30m`).
    pub(crate) fn until(&self, now: Timestamp) -> ApiResult<Option<Timestamp>> {
        if self.is_blank("until") {
            return Err(ApiError::bad_request("the until filter has no value"));
        }
        if self.get("until").len() > 1 {
            return Err(ApiError::bad_request(
                "more than one until filter specified",
            ));
        }
        self.earliest("until", now)
    }

    /// The earliest of the times in `key`, which have the syntax of `until`.
    pub(crate) fn earliest(&self, key: &str, now: Timestamp) -> ApiResult<Option<Timestamp>> {
        let ago = |text: &str| {
            // Unlike `units::label_duration`, this accepts a negative duration: a future time.
            let ago: SignedDuration = text.parse().ok()?;
            Some(Timestamp(
                now.0.saturating_sub(i64::try_from(ago.as_nanos()).ok()?),
            ))
        };
        let date = |text: &str| {
            let date: DateTime = text.parse().ok()?;
            let at = date.to_zoned(TimeZone::system()).ok()?.timestamp();
            Some(Timestamp(i64::try_from(at.as_nanosecond()).ok()?))
        };
        let times = self.get(key).iter().map(|text| {
            let at = parse_time(text)
                .or_else(|| ago(text))
                .or_else(|| date(text));
            at.ok_or_else(|| {
                ApiError::bad_request(format!(
                    "failed to parse value as time or duration: {text:?} ({key})"
                ))
            })
        });
        Ok(times.collect::<ApiResult<Vec<_>>>()?.into_iter().min())
    }

    /// Returns the single boolean value of `key`, if it is present.
    pub(crate) fn flag(&self, key: &str) -> ApiResult<Option<bool>> {
        let values = self.get(key);
        let parse = |value: &String| match value.to_ascii_lowercase().as_str() {
            "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => Err(ApiError::bad_request(format!(
                "invalid filter '{key}={value}': use true or false"
            ))),
        };
        match values {
            [] => Ok(None),
            [value] => parse(value).map(Some),
            [..] => Err(ApiError::bad_request(format!("invalid filter '{key}'"))),
        }
    }

    /// Rejects a value of `key` that is not in `allowed`.
    pub(crate) fn one_of(&self, key: &str, allowed: &[&str]) -> ApiResult<()> {
        match self
            .get(key)
            .iter()
            .find(|value| !allowed.contains(&value.as_str()))
        {
            None => Ok(()),
            Some(value) => Err(ApiError::bad_request(format!(
                "invalid filter '{key}={value}': use one of {}",
                allowed.join(", ")
            ))),
        }
    }

    /// Like [`Self::one_of`], where dockerd accepts other values.
    pub(crate) fn one_of_if_strict(&self, key: &str, allowed: &[&str]) -> ApiResult<()> {
        if self.is_strict {
            self.one_of(key, allowed)
        } else {
            Ok(())
        }
    }

    /// Like [`Self::one_of`], where dockerd ignores the letter case. The values become lower case.
    pub(crate) fn one_of_any_case(&mut self, key: &str, allowed: &[&str]) -> ApiResult<()> {
        if !self.is_strict {
            for value in self.values.get_mut(key).into_iter().flatten() {
                value.make_ascii_lowercase();
            }
        }
        self.one_of(key, allowed)
    }
}

/// Docker's name match: the exact name, or a regular expression that matches part of it.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let found = || regex::Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(name));
    pattern == name || found()
}

/// Seconds since the epoch with up to nine digits of fraction, or RFC 3339.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    if let Ok(time) = text.parse::<crate::wire::Time>() {
        return time.0;
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = fraction.bytes().all(|b| b.is_ascii_digit()) && fraction.len() <= 9;
    if !digits {
        return None;
    }
    let seconds: i64 = seconds.parse().ok()?;
    let nanos: u32 = format!("{fraction:0<9}").parse().ok()?;
    Some(Timestamp::from_unix(seconds, nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, known: &[&str]) -> ApiResult<Filters> {
        Filters::parse(text, false)?.only(known)
    }

    #[test]
    fn api_filters_can_be_given_as_json_lists_or_json_maps() {
        let known = ["name", "label"];
        let new = parse(r#"{"name":{"a":true,"b":false},"label":{}}"#, &known).unwrap();
        let old = parse(r#"{"name":["a","b","a"],"label":null}"#, &known).unwrap();
        assert_eq!(new, old);
        let error = parse(r#"{"nam":["a"]}"#, &known).unwrap_err();
        assert_eq!(
            error.message,
            "invalid filter 'nam': valid filters are name, label"
        );
        for bad in ["x", "[]", r#"{"name":1}"#, r#"{"name":[1]}"#] {
            let status = parse(bad, &known).unwrap_err().status;
            assert_eq!(status, http::StatusCode::BAD_REQUEST, "{bad}");
        }
    }

    #[test]
    fn a_name_filter_can_be_a_regular_expression() {
        assert!(matches("web", "web-2") && matches("^web$", "web") && matches("w.b", "web"));
        assert!(!matches("^web$", "web-2") && !matches("(", "web") && matches("a+b", "a+b"));
    }

    #[test]
    fn the_until_filter_accepts_a_timestamp_or_a_duration() {
        let now = Timestamp::from_unix(1_000_000, 0);
        let until = |text: &str| {
            let text = serde_json::json!({"until": [text]}).to_string();
            parse(&text, &["until"]).unwrap().until(now)
        };
        let at = |seconds| Ok(Some(Timestamp::from_unix(seconds, 0)));
        assert_eq!(until("24h"), at(1_000_000 - 86_400));
        assert_eq!(until("1h30m"), at(1_000_000 - 5400));
        assert_eq!(until("12345"), at(12_345));
        assert_eq!(until("1970-01-02T00:00:00Z"), at(86_400));
        assert!(until("1970-01-02").is_ok() && until("1970-01-02T10:00:00").is_ok());
        assert!(until("soon").is_err() && until("").is_err());
        assert_eq!(Filters::default().until(now), Ok(None));
    }

    #[test]
    fn an_object_must_match_every_label_filter_to_be_listed() {
        let filters = parse(
            r#"{"label":["a","b=1"],"name":["we","db"]}"#,
            &["label", "name"],
        )
        .unwrap();
        let labels = |text: &[(&str, &str)]| {
            text.iter()
                .map(|(k, v)| ((*k).into(), (*v).into()))
                .collect()
        };
        assert!(filters.labels("label", &labels(&[("a", ""), ("b", "1")])));
        assert!(!filters.labels("label", &labels(&[("a", ""), ("b", "2")])));
        assert!(filters.prefix("name", "Web") && filters.prefix("name", "db"));
        assert!(!filters.prefix("name", "x"));
    }

    #[test]
    fn only_a_strict_client_is_told_about_typos_that_dockerd_accepts() {
        for is_strict in [false, true] {
            let mut filters = Filters::parse(r#"{"role":["Worker"]}"#, is_strict).unwrap();
            assert_eq!(filters.one_of_if_strict("role", &["x"]).is_err(), is_strict);
            assert_eq!(
                filters.one_of_any_case("role", &["worker"]).is_err(),
                is_strict
            );
            assert_eq!(filters.only_if_strict(&["type"]).is_err(), is_strict);
        }
    }
}
