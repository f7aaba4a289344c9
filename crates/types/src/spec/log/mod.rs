//! A container's logging configuration, in terms of Docker's log drivers.

mod destination;
mod tag;

use std::collections::BTreeMap;

pub use destination::{Address, Destination, Host, Packing, SyslogFormat, Tls};
use serde::{Deserialize, Serialize};
pub use tag::TagPart;

use crate::units::{self, Base, SizeError};

/// A log driver's name and options. An empty name selects the node's default driver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDriver {
    pub name: String,
    pub options: BTreeMap<String, String>,
}

/// The local retention that a [`LogDriver`] requests. Settings that it does not specify are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKeeping {
    /// No output is stored, so none can be read.
    Nothing,
    Files {
        /// The size in bytes at which the file is rotated; more than 0.
        max_size: Option<u64>,
        /// How many files are kept, the current one included; at least 1.
        max_files: Option<u32>,
    },
}

/// An unknown driver or option, or an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogDriverError {
    /// Exactly Docker's message, because its clients compare it.
    #[error("logger: no log driver named '{name}' is registered")]
    Driver { name: String },
    #[error("unknown log opt '{option}' for {driver} log driver: valid options are {known}")]
    Option {
        driver: String,
        option: String,
        known: String,
    },
    #[error("log opt {option}={value}: {reason}")]
    Value {
        option: &'static str,
        value: String,
        reason: &'static str,
    },
}

impl LogDriver {
    /// Docker's driver that discards all output.
    pub const NONE: &'static str = "none";

    /// The names of the supported drivers.
    pub const NAMES: [&'static str; 7] = [
        "fluentd",
        "gelf",
        "journald",
        "json-file",
        "local",
        Self::NONE,
        "syslog",
    ];

    /// The drivers that are built into Docker, but not into Shoal. No plugin has these names.
    const MISSING: [&'static str; 5] = ["awslogs", "etwlogs", "gcplogs", "logentries", "splunk"];

    /// Returns whether `name` can only be the name of an installed plugin.
    pub fn names_plugin(name: &str) -> bool {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:".contains(c);
        (1..=255).contains(&name.len())
            && name.chars().all(is_allowed)
            && !Self::NAMES.contains(&name)
            && !Self::MISSING.contains(&name)
    }

    /// Returns the name of the plugin that the node must have.
    pub fn plugin(&self) -> Option<&str> {
        Self::names_plugin(&self.name).then_some(&self.name)
    }

    /// Fails if the driver is a plugin, and none of the `installed` ones.
    pub fn check_plugin<'a>(
        &self,
        mut installed: impl Iterator<Item = &'a str>,
    ) -> Result<(), LogDriverError> {
        match self.plugin() {
            Some(name) if !installed.any(|own| super::names_driver(name, own)) => {
                Err(LogDriverError::Driver {
                    name: name.to_owned(),
                })
            }
            _ => Ok(()),
        }
    }

    /// Options of Docker's `json-file` that are accepted and ignored. They select extra attributes
    /// for each line.
    const WITHOUT_EFFECT: [&'static str; 5] = ["env", "env-regex", "labels", "labels-regex", "tag"];

    /// Returns the retention settings for the node's own log files.
    pub fn keeping(&self) -> Result<LogKeeping, LogDriverError> {
        self.check_mode()?;
        // The `local` driver and the cache of forwarded output use Docker's defaults; `json-file`
        // uses the node's.
        let own = (
            "max-size",
            "max-size must be a positive number, such as 10m",
            "max-file",
            "max-file must be a number and cannot be less than 1",
        );
        let (defaults, (size, no_size, files, no_files)) = match self.name.as_str() {
            // Docker also ignores this driver's options.
            Self::NONE => return Ok(LogKeeping::Nothing),
            "" | "json-file" => ((None, None), own),
            "local" => ((Some(20_000_000), Some(5)), own),
            _ => {
                self.destination()?;
                let of_copy = (
                    "cache-max-size",
                    "cache-max-size must be a positive number, such as 10m",
                    "cache-max-file",
                    "cache-max-file must be a number and cannot be less than 1",
                );
                ((Some(20_000_000), Some(5)), of_copy)
            }
        };
        if size == "max-size" {
            self.check_files_options()?;
        }
        let max_size = match self.options.get(size) {
            None => defaults.0,
            Some(value) => {
                let value = human_size(value).filter(|size| *size > 0);
                Some(value.ok_or_else(|| self.bad(size, no_size))?)
            }
        };
        let max_files = match self.options.get(files) {
            None => defaults.1,
            Some(value) => {
                let value = value.parse().ok().filter(|files| *files > 0);
                Some(value.ok_or_else(|| self.bad(files, no_files))?)
            }
        };
        Ok(LogKeeping::Files {
            max_size,
            max_files,
        })
    }

    /// Checks that the configuration can be valid on some node. Options without a driver name apply
    /// to the node's default driver.
    pub fn check(&self) -> Result<(), LogDriverError> {
        let read = self.keeping();
        let fits = |name: &str| {
            let named = Self {
                name: name.to_owned(),
                options: self.options.clone(),
            };
            name != Self::NONE && named.keeping().is_ok()
        };
        if self.name.is_empty() && Self::NAMES.into_iter().any(fits) {
            return Ok(());
        }
        read.map(drop)
    }

    /// Returns where output is sent in addition to the node's files, if anywhere.
    pub fn destination(&self) -> Result<Option<Destination>, LogDriverError> {
        match Destination::of(self) {
            Some(found) => {
                self.tag(|_part| String::new())?;
                found.map(Some)
            }
            // Only the plugin knows its options.
            None if self.plugin().is_some() => Ok(Some(Destination::Plugin(self.name.clone()))),
            None if self.name.is_empty() || Self::NAMES.contains(&&*self.name) => Ok(None),
            None => Err(LogDriverError::Driver {
                name: self.name.clone(),
            }),
        }
    }

    /// Validates the mode. Containers never block on logging, so both modes behave the same.
    fn check_mode(&self) -> Result<(), LogDriverError> {
        let mode = self.option("mode");
        if !matches!(mode, "" | "blocking" | "non-blocking") {
            return Err(self.bad("mode", "must be blocking or non-blocking"));
        }
        if self.options.contains_key("max-buffer-size") {
            if mode != "non-blocking" {
                return Err(self.bad("max-buffer-size", "requires mode=non-blocking"));
            }
            if human_size(self.option("max-buffer-size")).is_none() {
                return Err(self.bad("max-buffer-size", "must be a size, such as 4m"));
            }
        }
        Ok(())
    }

    fn check_files_options(&self) -> Result<(), LogDriverError> {
        let mut known = [
            &["compress", "max-file", "max-size"][..],
            &destination::COMMON,
        ]
        .concat();
        known.retain(|option| self.name != "local" || !Self::WITHOUT_EFFECT.contains(option));
        known.sort_unstable();
        match self
            .options
            .keys()
            .find(|option| !known.contains(&option.as_str()))
        {
            Some(option) => Err(self.unknown(option, &known)),
            None => Ok(()),
        }
    }

    fn unknown(&self, option: &str, known: &[&str]) -> LogDriverError {
        let name = if self.name.is_empty() {
            "json-file"
        } else {
            &self.name
        };
        LogDriverError::Option {
            driver: name.to_owned(),
            option: option.to_owned(),
            known: known.join(", "),
        }
    }

    /// Returns a container's effective driver on a node whose default is `own`. As in Docker, the
    /// node's options are defaults for containers that use the same driver.
    pub fn on(driver: Option<&Self>, own: &Self) -> Self {
        let Some(driver) = driver else {
            return own.clone();
        };
        let mut driver = driver.clone();
        if driver.name.is_empty() {
            driver.name.clone_from(&own.name);
        }
        if driver.name == own.name {
            for (option, value) in &own.options {
                let value = || value.clone();
                driver.options.entry(option.clone()).or_insert_with(value);
            }
        }
        driver
    }

    /// Whether output is kept for `service logs`.
    pub fn keeps_output(&self) -> bool {
        self.name != Self::NONE
    }
}

/// Parses a size with an optional suffix into bytes: `10m`, `1.5 GB`, `512`. Suffixes are powers of
/// 1000, as in Docker's log options.
fn human_size(text: &str) -> Option<u64> {
    match units::size(text, Base::Decimal) {
        Err(SizeError::TooLarge) => Some(u64::MAX),
        size => size.ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeping(name: &str, options: &[(&str, &str)]) -> Result<LogKeeping, String> {
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let driver = LogDriver {
            name: name.to_owned(),
            options: options.collect(),
        };
        driver.keeping().map_err(|error| error.to_string())
    }

    fn files(max_size: Option<u64>, max_files: Option<u32>) -> LogKeeping {
        LogKeeping::Files {
            max_size,
            max_files,
        }
    }

    #[test]
    fn drivers_and_their_options_are_dockers() {
        assert_eq!(keeping("", &[]), Ok(files(None, None)));
        let both = [("max-size", "10m"), ("max-file", "3")];
        for name in ["", "json-file", "local"] {
            assert_eq!(keeping(name, &both), Ok(files(Some(10_000_000), Some(3))));
        }
        assert_eq!(keeping("json-file", &both[1..]), Ok(files(None, Some(3))));
        let others = [
            ("tag", "{{.Name}}"),
            ("labels", "tier"),
            ("compress", "true"),
        ];
        assert_eq!(keeping("json-file", &others), Ok(files(None, None)));
        assert_eq!(keeping("local", &[]), Ok(files(Some(20_000_000), Some(5))));
        assert_eq!(keeping("none", &[("any", "x")]), Ok(LogKeeping::Nothing));
        // What goes elsewhere is kept as well, so that it can be read.
        assert_eq!(keeping("syslog", &[]), Ok(files(Some(20_000_000), Some(5))));
        let less = [("cache-max-size", "1m"), ("cache-max-file", "1")];
        assert_eq!(
            keeping("journald", &less),
            Ok(files(Some(1_000_000), Some(1)))
        );
        let unhurried = [("mode", "non-blocking"), ("max-buffer-size", "4m")];
        for name in LogDriver::NAMES.into_iter().filter(|name| *name != "gelf") {
            assert!(keeping(name, &unhurried).is_ok(), "{name}");
        }
    }

    #[test]
    fn options_without_a_name_are_for_any_driver_that_has_them() {
        let check = |name: &str, option: &str| {
            let driver = LogDriver {
                name: name.to_owned(),
                options: [(option.to_owned(), "user".to_owned())].into(),
            };
            driver.check().is_ok()
        };
        assert!(check("", "syslog-facility") && check("syslog", "syslog-facility"));
        assert!(!check("", "colour") && !check("json-file", "syslog-facility"));
    }

    #[test]
    fn a_nodes_options_are_for_its_own_driver() {
        let driver = |name: &str, options: &[(&str, &str)]| LogDriver {
            name: name.to_owned(),
            options: options
                .iter()
                .map(|(k, v)| ((*k).into(), (*v).into()))
                .collect(),
        };
        let own = driver("json-file", &[("max-size", "1m"), ("max-file", "2")]);
        let on = |wanted: LogDriver| LogDriver::on(Some(&wanted), &own);
        assert_eq!(LogDriver::on(None, &own), own);
        assert_eq!(
            on(driver("", &[("max-size", "9m")])),
            driver("json-file", &[("max-size", "9m"), ("max-file", "2")])
        );
        assert_eq!(on(driver("local", &[])), driver("local", &[]));
    }

    #[test]
    fn a_plugin_takes_any_option_but_must_be_installed() {
        let options = [("loki-url", "http://a"), ("max-size", "any")];
        assert_eq!(
            keeping("loki", &options),
            Ok(files(Some(20_000_000), Some(5)))
        );
        assert!(keeping("loki; x", &[]).is_err());

        let driver = LogDriver {
            name: "loki".to_owned(),
            ..LogDriver::default()
        };
        assert!(driver.check_plugin(["loki:latest"].into_iter()).is_ok());
        assert!(driver.check_plugin(["loki:2"].into_iter()).is_err());
    }

    #[test]
    fn what_is_unknown_is_named() {
        let refused = |name, options| keeping(name, options).unwrap_err();
        assert_eq!(
            refused("splunk", &[]),
            "logger: no log driver named 'splunk' is registered"
        );
        assert_eq!(
            refused("local", &[("tag", "x")]),
            "unknown log opt 'tag' for local log driver: valid options are cache-compress, cache-disabled, cache-max-file, cache-max-size, compress, max-buffer-size, max-file, max-size, mode"
        );
        assert_eq!(
            refused("", &[("max-file", "0")]),
            "log opt max-file=0: max-file must be a number and cannot be less than 1"
        );
        assert!(refused("", &[("mode", "slow")]).contains("non-blocking"));
        assert!(refused("", &[("max-buffer-size", "1m")]).contains("mode=non-blocking"));
        for size in ["0", "-1", "much", "", "10x", "1kk", "1ibb", "1.2.3"] {
            assert!(keeping("", &[("max-size", size)]).is_err(), "{size}");
        }
    }

    #[test]
    fn sizes_are_in_powers_of_a_thousand() {
        for (text, bytes) in [
            ("512", 512),
            ("1b", 1),
            ("1.5k", 1500),
            ("2 MB", 2_000_000),
            ("3GiB", 3_000_000_000),
            ("1t", 1_000_000_000_000),
        ] {
            assert_eq!(human_size(text), Some(bytes), "{text}");
        }
    }
}
