//! Merges the command line and the configuration file.
//!
//! Each key of the file is translated into its flag, so one parser validates both sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error as _,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use serde_json::Value;

use super::{
    args::{DEFAULT_FILE, DaemonArgs},
    file,
    keys::{RELOADABLE, SUPPORTED, UNSUPPORTED, Unsupported},
    rootless,
};

/// The values of the flags, keyed by each flag's long name.
type Values = BTreeMap<String, Vec<OsString>>;

/// The flags that the command line of `shoal daemon` sets.
#[derive(Debug, Clone)]
pub(crate) struct DaemonFlags(Values);

/// The settings from both the command line and the configuration file.
#[derive(Debug)]
pub(super) struct Merged {
    pub(super) args: DaemonArgs,
    /// Settings that were accepted but have no effect.
    pub(super) warnings: Vec<String>,
    values: Values,
}

impl Args for DaemonFlags {
    fn augment_args(command: Command) -> Command {
        let hidden = UNSUPPORTED.iter().map(|setting| {
            let action = match setting.neutral {
                "true" | "false" => ArgAction::SetTrue,
                _ => ArgAction::Append,
            };
            let short = (setting.flag == "bridge").then_some('b');
            let arg = Arg::new(setting.flag).long(setting.flag).short(short);
            arg.action(action).hide(true)
        });
        DaemonArgs::augment_args(command).args(hidden)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for DaemonFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let command = Self::augment_args(Command::new("daemon"));
        let given = command.get_arguments().filter_map(|arg| {
            let id = arg.get_id().as_str();
            let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
            let values = matches.get_raw(id).filter(|_| is_given)?;
            Some((
                arg.get_long()?.to_owned(),
                values.map(OsString::from).collect(),
            ))
        });
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl DaemonFlags {
    /// Reads the configuration file. Only the default file may be missing.
    pub(super) fn load(&self) -> Result<Merged> {
        let named = self.0.get("config-file").and_then(|values| values.last());
        let path = match named {
            Some(path) => path.into(),
            None if is_rootless(&self.0) => rootless::config_file().unwrap_or_default(),
            None => PathBuf::from(DEFAULT_FILE),
        };
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && named.is_none() => {
                String::new()
            }
            text => text.with_context(|| failed(&path))?,
        };
        self.merge(&text, &path)
    }

    fn merge(&self, text: &str, path: &Path) -> Result<Merged> {
        let mut warnings = Vec::new();
        let mut values = self.0.clone();
        for setting in UNSUPPORTED {
            for value in values.remove(setting.flag).into_iter().flatten() {
                let value = value.to_string_lossy();
                let value = match (setting.neutral, shoal_commands::opts::boolean(&value)) {
                    ("true" | "false", Ok(on)) => Value::Bool(on),
                    _ => Value::from(value),
                };
                warnings.extend(check_unsupported(
                    setting,
                    &format!("--{}", setting.flag),
                    &value,
                )?);
            }
        }
        let parser = parser();
        let from_file = self.read_keys(&parser, text, &mut warnings);
        values.extend(from_file.with_context(|| failed(path))?);
        if is_rootless(&values) {
            add_rootless_defaults(&mut values)?;
        }
        Ok(Merged {
            args: parse(&parser, &values)?,
            warnings,
            values,
        })
    }

    fn read_keys(
        &self,
        parser: &Command,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Values> {
        let (mut values, mut unknown, mut conflicts) = (Values::new(), Vec::new(), Vec::new());
        for (key, value) in file::keys(text)? {
            let flag = if let Some((_, flag, form)) = SUPPORTED.iter().find(|known| known.0 == key)
            {
                let mut words = file::flag_values(*form, &value).with_context(|| key.clone())?;
                // An empty list of directories disables the Container Device Interface (CDI).
                if words.is_empty() && key == "cdi-spec-dirs" {
                    words.push(String::new());
                }
                let words: Vec<OsString> = words.into_iter().map(OsString::from).collect();
                let alone = Values::from([((*flag).to_owned(), words.clone())]);
                parse(parser, &alone).with_context(|| key.clone())?;
                values.entry((*flag).to_owned()).or_default().extend(words);
                flag
            } else if let Some(setting) = UNSUPPORTED.iter().find(|known| known.key == key) {
                warnings.extend(check_unsupported(setting, &format!("{key:?}"), &value)?);
                &setting.flag
            } else {
                unknown.push(match SUPPORTED.iter().find(|known| known.1 == key) {
                    Some((meant, ..)) => format!("{key} (use {meant})"),
                    None => key,
                });
                continue;
            };
            if self.0.contains_key(*flag) {
                conflicts.push(format!("{key} (--{flag})"));
            }
        }
        // The next two error messages begin with the same words as dockerd's.
        ensure!(
            unknown.is_empty(),
            "the following directives don't match any configuration option: {}",
            unknown.join(", ")
        );
        ensure!(
            conflicts.is_empty(),
            "the following directives are specified both as a flag and in the configuration file: {}",
            conflicts.join(", ")
        );
        values.retain(|_, words| !words.is_empty());
        Ok(values)
    }
}

impl Merged {
    /// Returns the settings that apply after a running daemon reloads `new`. A setting that requires a restart keeps its old
    /// value and causes a warning.
    pub(super) fn reloaded(&self, new: Self) -> Result<Self> {
        let Self {
            mut warnings,
            mut values,
            ..
        } = new;
        let flags: BTreeSet<String> = self.values.keys().chain(values.keys()).cloned().collect();
        for flag in flags {
            let old = self.values.get(&flag);
            if RELOADABLE.contains(&flag.as_str()) || old == values.get(&flag) {
                continue;
            }
            let key = SUPPORTED.iter().find(|known| known.1 == flag);
            let key = key.map_or(flag.as_str(), |known| known.0);
            warnings.push(format!(
                "the change of {key:?} takes effect when the daemon restarts"
            ));
            match old {
                Some(old) => values.insert(flag, old.clone()),
                None => values.remove(&flag),
            };
        }
        Ok(Self {
            args: parse(&parser(), &values)?,
            warnings,
            values,
        })
    }
}

fn is_rootless(values: &Values) -> bool {
    let value = values.get("rootless").and_then(|values| values.last());
    value.is_some_and(|value| {
        matches!(
            shoal_commands::opts::boolean(&value.to_string_lossy()),
            Ok(true)
        )
    })
}

/// Replaces the defaults that need root with the user's own paths.
fn add_rootless_defaults(values: &mut Values) -> Result<()> {
    ensure!(
        !values.contains_key("group"),
        "--group needs root: the socket of a rootless daemon is only for its user"
    );
    let default = rootless::exec_root()?;
    let exec = values.get("exec-root").and_then(|values| values.last());
    let exec =
        std::path::absolute(exec.map_or(default, Path::new)).context("invalid --exec-root")?;
    let mut host = OsString::from("unix://");
    host.push(exec.join("shoal.sock"));

    if !values.contains_key("data-root") {
        values.insert("data-root".to_owned(), vec![rootless::data_root()?.into()]);
    }
    for (flag, value) in [
        ("host", host),
        ("pidfile", exec.with_added_extension("pid").into()),
        ("exec-root", exec.into()),
    ] {
        values.entry(flag.to_owned()).or_insert_with(|| vec![value]);
    }
    Ok(())
}

fn failed(path: &Path) -> String {
    format!(
        "unable to configure the daemon with file {}",
        path.display()
    )
}

/// Returns the warning for a setting that has no effect, or fails if ignoring the setting would be unsafe.
fn check_unsupported(setting: &Unsupported, name: &str, value: &Value) -> Result<Option<String>> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    if file::is_empty(value) || text == setting.neutral {
        return Ok(None);
    }
    match setting.refusal {
        Some(reason) => bail!("{name} is not supported with the value {text}: {reason}"),
        None => Ok(Some(format!("{name} has no effect in Shoal"))),
    }
}

fn parser() -> Command {
    let command = DaemonFlags::augment_args(Command::new("daemon"));
    shoal_commands::shape(command, "shoal daemon").no_binary_name(true)
}

fn parse(parser: &Command, values: &Values) -> Result<DaemonArgs> {
    let words = values.iter().flat_map(|(flag, values)| {
        values.iter().map(move |value| {
            let mut word = OsString::from(format!("--{flag}="));
            word.push(value);
            word
        })
    });
    let matches = parser.clone().try_get_matches_from(words);
    let args = matches.and_then(|matches| DaemonArgs::from_arg_matches(&matches));
    args.map_err(|error| {
        if let Some(cause) = error.source() {
            return anyhow!("{cause}");
        }
        let text = error.to_string();
        let summary = text.split("\n\n").next().unwrap_or_default();
        let words: Vec<&str> = summary
            .trim_start_matches("error: ")
            .split_whitespace()
            .collect();
        anyhow!("{}", words.join(" "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(flags: &str, file: &str) -> Result<Merged, String> {
        let matches = parser().try_get_matches_from(flags.split_whitespace());
        let flags = DaemonFlags::from_arg_matches(&matches.expect(flags)).unwrap();
        let merged = flags.merge(file, Path::new("daemon.json"));
        merged.map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn keys_mean_the_same_as_their_flags() {
        let file = r#"{
            "hosts": ["unix:///a", "tcp://1.2.3.4:5"], "data-root": "/d", "exec-root": "", "debug": true, "mtu": 1400,
            "labels": ["a=b"], "log-opts": {"max-size": "10m"}, "icc": false, "default-shm-size": "128M", "dns": null,
            "default-ulimits": {"nofile": {"Name": "nofile", "hard": 20, "Soft": 10}},
            "default-address-pools": [{"base": "10.9.0.0/16", "size": 24}], "bip": "10.8.0.1/24",
            "default-network-opts": {"bridge": {"com.docker.network.driver.mtu": "1300"}},
            "runtimes": {"nvidia": {"path": "/bin/sh", "args": [], "runtimeArgs": []}},
            "proxies": {"no-proxy": "a,b"}, "host-gateway-ips": ["10.0.0.1"]
        }"#;
        let flags = "-H unix:///a -H tcp://1.2.3.4:5 --data-root /d -D --mtu 1400 --label a=b --log-opt max-size=10m \
            --icc=false --default-shm-size 128m --default-ulimit nofile=10:20 --bip 10.8.0.1/24 \
            --default-address-pool base=10.9.0.0/16,size=24 --default-network-opt bridge=com.docker.network.driver.mtu=1300 \
            --add-runtime nvidia=/bin/sh --no-proxy a,b --host-gateway-ip 10.0.0.1";
        let (from_file, from_flags) = (config("", file).unwrap(), config(flags, "").unwrap());
        assert_eq!(
            format!("{:?}", from_file.args),
            format!("{:?}", from_flags.args)
        );
        assert_eq!(from_file.args.host, ["unix:///a", "tcp://1.2.3.4:5"]);
        assert_eq!(from_file.args.default_shm_size, Some(128 << 20));
        assert!(from_file.args.debug && from_file.warnings.is_empty());
    }

    #[test]
    fn every_supported_key_has_a_flag() {
        let parser = parser();
        let has = |flag| {
            parser
                .get_arguments()
                .any(|arg| arg.get_long() == Some(flag))
        };
        for flag in SUPPORTED
            .iter()
            .map(|known| known.1)
            .chain(RELOADABLE.iter().copied())
        {
            assert!(has(flag), "{flag}");
        }
    }

    #[test]
    fn log_levels_are_accepted_as_in_dockerd() {
        for level in ["INFO", "Warning", "panic"] {
            let file = format!(r#"{{"log-level": "{level}"}}"#);
            assert_eq!(config("", &file).err(), None, "{level}");
        }
    }

    #[test]
    fn settings_without_effect_are_named() {
        let file = r#"{"live-restore": true, "storage-driver": "overlay2", "tlsverify": false, "userns-remap": "",
            "authorization-plugins": [], "exec-opts": ["native.cgroupdriver=systemd"]}"#;
        let warnings = config("--raw-logs --userland-proxy --iptables=1", file)
            .unwrap()
            .warnings;
        let expected = ["--raw-logs", "\"exec-opts\""];
        assert_eq!(
            warnings,
            expected.map(|name| format!("{name} has no effect in Shoal"))
        );
    }

    #[test]
    fn bad_and_unsafe_settings_are_refused_by_name() {
        for (flags, file, expected) in [
            ("", "{", "invalid JSON"),
            ("", "[]", "invalid JSON"),
            (
                "",
                r#"{"a": 1, "label": []}"#,
                "option: a, label (use labels)",
            ),
            (
                "",
                r#"{"proxies": {"ftp-proxy": ""}}"#,
                "option: proxies.ftp-proxy",
            ),
            (
                "--label a=b",
                r#"{"labels": ["c=d"]}"#,
                "both as a flag and in the configuration file: labels",
            ),
            ("-D", r#"{"debug": false}"#, "configuration file: debug"),
            ("", r#"{"debug": "yes"}"#, "debug: expected true or false"),
            ("", r#"{"dns": "1.1.1.1"}"#, "dns: expected a list"),
            (
                "",
                r#"{"dns": ["one"]}"#,
                "dns: IP address is not correctly formatted",
            ),
            (
                "",
                r#"{"log-level": "loud"}"#,
                "log-level: invalid value 'loud'",
            ),
            (
                "",
                r#"{"log-opts": {"max-file": 3}}"#,
                "log-opts: max-file: expected a string",
            ),
            ("", r#"{"bip": "10.0.0.0/24"}"#, "bip: "),
            ("", r#"{"mtu": 20}"#, "mtu: "),
            (
                "",
                r#"{"default-ulimits": {"files": {}}}"#,
                "invalid ulimit type: files",
            ),
            (
                "",
                r#"{"runtimes": {"a": {"path": "a", "runtimeArgs": ["-x"]}}}"#,
                "a.runtimeArgs is not supported",
            ),
            (
                "",
                r#"{"userns-remap": true}"#,
                "userns-remap: expected a string",
            ),
            (
                "",
                r#"{"authorization-plugins": ["opa"]}"#,
                "\"authorization-plugins\" is not supported",
            ),
            (
                "",
                r#"{"iptables": false}"#,
                "\"iptables\" is not supported",
            ),
            ("--ipv6", "", "--ipv6 is not supported"),
            ("-b none", "", "--bridge is not supported"),
        ] {
            let error = config(flags, file).expect_err(expected);
            assert!(error.contains(expected), "{flags} {file}: {error}");
        }
    }

    #[test]
    fn a_reload_changes_only_reloadable_keys() {
        let old = config(
            "--init",
            r#"{"labels": ["a=1"], "debug": true, "mtu": 1400}"#,
        )
        .unwrap();
        let new = config("--init", r#"{"labels": ["a=2"], "dns": ["10.0.0.1"]}"#).unwrap();
        let Merged { args, warnings, .. } = old.reloaded(new).unwrap();
        assert_eq!(args.label, ["a=2"]);
        assert!(args.init && !args.debug && args.dns.is_empty());
        assert_eq!(args.mtu, Some(1400));
        assert!(warnings[0].contains("\"dns\"") && warnings[1].contains("\"mtu\""));
    }
}
