//! The description of a container that accompanies its log lines.

use std::collections::BTreeMap;

use jiff::Timestamp;
use regex::Regex;
use serde::{Deserialize, Serialize};
use shoal_types::spec::{LogDriver, LogDriverError, TagPart};

#[derive(Debug, thiserror::Error)]
pub(crate) enum OriginError {
    #[error(transparent)]
    Tag(#[from] LogDriverError),
    #[error("log opt {0}: {1}")]
    Pattern(String, regex::Error),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The image reference as the user gave it.
    pub(crate) image: String,
    pub(crate) image_id: String,
    /// The program with its arguments.
    pub(crate) command: String,
    pub(crate) created: Timestamp,
    pub(crate) tag: String,
    /// The labels and environment variables that the driver's options select.
    pub(crate) chosen: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<Details>,
}

/// What a plugin receives in addition, because it evaluates the options itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    pub(crate) command: Vec<String>,
    pub(crate) labels: BTreeMap<String, String>,
    /// Only the variables that the options select. The others may be secrets, which must not be saved.
    pub(crate) env: Vec<String>,
}

/// The properties of a container that log options can refer to.
#[derive(Debug, Clone, Copy)]
pub struct LogSource<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub image: &'a str,
    pub image_id: &'a str,
    pub command: &'a [String],
    pub labels: &'a BTreeMap<String, String>,
    /// The environment variables, each in the form `NAME=VALUE`.
    pub env: &'a [String],
}

impl LogSource<'_> {
    /// Returns the `attrs` field for `json-file` log entries, and an error for each invalid option that was skipped. Earlier
    /// releases did not validate these options, so an invalid value must not prevent a container from starting.
    pub fn attributes(&self, driver: &LogDriver) -> (BTreeMap<String, String>, Vec<String>) {
        let (mut attributes, mut errors) = (BTreeMap::new(), Vec::new());
        if !matches!(driver.name.as_str(), "" | "json-file") {
            return (attributes, errors);
        }
        // If two options set the same attribute, the later option in this list takes precedence.
        for option in ["labels", "labels-regex", "env", "env-regex", "tag"] {
            let Some(value) = driver.options.get(option).filter(|value| !value.is_empty()) else {
                continue;
            };
            let alone = LogDriver {
                name: driver.name.clone(),
                options: [(option.to_owned(), value.clone())].into(),
            };
            match self.origin(&alone) {
                Ok(origin) if option == "tag" => {
                    attributes.insert(option.to_owned(), origin.tag);
                }
                Ok(origin) => attributes.extend(origin.chosen),
                Err(error) => errors.push(error.to_string()),
            }
        }
        (attributes, errors)
    }

    pub(crate) fn origin(&self, driver: &LogDriver) -> Result<Origin, OriginError> {
        let mut origin = Origin {
            id: self.id.to_owned(),
            name: self.name.to_owned(),
            image: self.image.to_owned(),
            image_id: self.image_id.to_owned(),
            command: self.command.join(" "),
            created: Timestamp::now(),
            tag: String::new(),
            chosen: BTreeMap::new(),
            details: driver.plugin().map(|_| Details {
                command: self.command.to_vec(),
                labels: self.labels.clone(),
                env: Vec::new(),
            }),
        };
        if origin.details.is_none() {
            origin.tag = driver.tag(|part| origin.part(part, self.labels))?;
        }
        // Add the labels and environment variables that the driver's options select.
        let variables = self.env.iter().filter_map(|pair| pair.split_once('='));
        let variables: BTreeMap<&str, &str> = variables.collect();
        let labels = self.labels.iter().map(|(key, value)| (&**key, &**value));
        let labels: BTreeMap<&str, &str> = labels.collect();
        for (option, all) in [("labels", labels), ("env", variables)] {
            let named = driver.options.get(option).map_or("", String::as_str);
            let by_pattern = format!("{option}-regex");
            let pattern = driver.options.get(&by_pattern);
            let pattern = pattern.filter(|text| !text.is_empty());
            let pattern = pattern.map(|text| Regex::new(text)).transpose();
            let pattern = pattern.map_err(|error| OriginError::Pattern(by_pattern, error))?;
            let is_chosen = |key: &str| {
                named.split(',').any(|name| name == key)
                    || pattern
                        .as_ref()
                        .is_some_and(|pattern| pattern.is_match(key))
            };
            let chosen = all.into_iter().filter(|(key, _)| is_chosen(key));
            let chosen = chosen.map(|(key, value)| (key.to_owned(), value.to_owned()));
            match &mut origin.details {
                Some(details) if option == "env" => {
                    details.env = chosen
                        .map(|(key, value)| format!("{key}={value}"))
                        .collect();
                }
                Some(_) => {}
                None => origin.chosen.extend(chosen),
            }
        }
        Ok(origin)
    }
}

impl Origin {
    pub(crate) fn short_id(&self) -> &str {
        short(&self.id)
    }

    fn part(&self, part: TagPart<'_>, labels: &BTreeMap<String, String>) -> String {
        let text = match part {
            TagPart::Id => self.short_id(),
            TagPart::FullId => &self.id,
            TagPart::Name => &self.name,
            TagPart::ImageId => short(self.image_id.trim_start_matches("sha256:")),
            TagPart::ImageFullId => &self.image_id,
            TagPart::ImageName => &self.image,
            TagPart::Command => &self.command,
            TagPart::DaemonName => "docker",
            TagPart::Label(key) => labels.get(key).map_or("", String::as_str),
        };
        text.to_owned()
    }
}

fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn origin() -> Origin {
        Origin {
            id: "0123456789abcdef".repeat(4),
            name: "web.1.x".to_owned(),
            image: "busybox:1".to_owned(),
            image_id: "sha256:fedcba9876543210".to_owned(),
            command: "sh -c true".to_owned(),
            created: Timestamp::UNIX_EPOCH,
            tag: "0123456789ab".to_owned(),
            chosen: BTreeMap::new(),
            details: None,
        }
    }

    #[test]
    fn options_choose_what_goes_with_each_line() {
        let labels = [("tier", "front"), ("com.x.a", "1"), ("secret", "s")];
        let labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let variables = ["PATH=/bin", "STAGE=test=1", "TOKEN=t"].map(str::to_owned);
        let choose = |options: &[(&str, &str)]| {
            let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
            let driver = LogDriver {
                name: "gelf".to_owned(),
                options: options.collect(),
            };
            let known = origin();
            let source = LogSource {
                id: &known.id,
                name: &known.name,
                image: &known.image,
                image_id: &known.image_id,
                command: &[],
                labels: &labels,
                env: &variables,
            };
            source.origin(&driver)
        };
        let chosen = choose(&[
            ("tag", "{{.ImageID}}/{{.Name}}"),
            ("labels", "tier,absent"),
            ("labels-regex", "^com\\.x"),
            ("env", "STAGE"),
            ("env-regex", "^PA"),
        ]);
        let chosen = chosen.unwrap();
        assert_eq!(chosen.tag, "fedcba987654/web.1.x");
        let all: Vec<(&str, &str)> = chosen.chosen.iter().map(|(k, v)| (&**k, &**v)).collect();
        let expected = [
            ("PATH", "/bin"),
            ("STAGE", "test=1"),
            ("com.x.a", "1"),
            ("tier", "front"),
        ];
        assert_eq!(all, expected);
        let plain = choose(&[]).unwrap();
        assert_eq!((&*plain.tag, plain.chosen.len()), ("0123456789ab", 0));
        assert!(
            choose(&[("env-regex", "(")])
                .unwrap_err()
                .to_string()
                .contains("env-regex")
        );
    }
}
