//! Parses `--security-opt`.

use shoal_api_types::{
    convert::{Result, SpecError},
    wire::ErrorCode,
};
use shoal_types::spec::{Privileges, SeccompMode};

/// The options that services support too, and those that only standalone containers have.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Security {
    pub(super) privileges: Privileges,
    /// The name of an `AppArmor` profile.
    pub(super) apparmor: String,
    pub(super) writable_cgroups: Option<bool>,
}

impl Security {
    pub(super) fn parse(options: &[String]) -> Result<Self> {
        let mut all = Self::default();
        for option in options {
            let (key, value) = option
                .split_once('=')
                .or_else(|| option.split_once(':'))
                .unwrap_or((option, ""));
            all.add(key, value).ok_or_else(|| {
                let message = format!("invalid --security-opt: {option:?}");
                SpecError::invalid("HostConfig.SecurityOpt", message)
                    .with_code(ErrorCode::InvalidSecurityOption)
            })?;
        }
        Ok(all)
    }

    /// Returns `None` for an unknown option.
    fn add(&mut self, key: &str, value: &str) -> Option<()> {
        let privileges = &mut self.privileges;
        match (key, value) {
            ("no-new-privileges", _) => privileges.no_new_privileges = flag(value)?,
            ("label", _) | ("disable", "") => {}
            ("seccomp", "" | "builtin") => privileges.seccomp = SeccompMode::Default,
            ("seccomp", "unconfined") => privileges.seccomp = SeccompMode::Unconfined,
            ("seccomp", profile) => {
                privileges.seccomp = SeccompMode::Custom(profile.as_bytes().to_vec());
            }
            ("apparmor", profile) => {
                privileges.apparmor_disabled = profile == "unconfined";
                profile.clone_into(&mut self.apparmor);
            }
            ("writable-cgroups", _) => self.writable_cgroups = Some(flag(value)?),
            _ => return None,
        }
        Some(())
    }
}

/// Parses Go's spellings of a boolean. An option without a value is on.
fn flag(value: &str) -> Option<bool> {
    match value {
        "" | "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &[&str]) -> Result<Security> {
        let options: Vec<String> = options.iter().map(|text| (*text).to_owned()).collect();
        Security::parse(&options)
    }

    #[test]
    fn boolean_security_options_accept_the_same_values_as_in_golang() {
        for (suffix, is_on) in [("", true), ("=1", true), (":T", true), ("=False", false)] {
            let options =
                ["no-new-privileges", "writable-cgroups"].map(|key| format!("{key}{suffix}"));
            let all = Security::parse(&options).unwrap();
            assert_eq!(all.privileges.no_new_privileges, is_on);
            assert_eq!(all.writable_cgroups, Some(is_on));
        }
    }

    #[test]
    fn the_last_value_wins_when_a_security_option_is_repeated() {
        let all = parse(&[
            "apparmor:web",
            "apparmor=unconfined",
            "writable-cgroups=true",
        ])
        .unwrap();
        assert!(all.privileges.apparmor_disabled && all.writable_cgroups == Some(true));
        assert_eq!(all.apparmor, "unconfined");
        let all = parse(&["apparmor=unconfined", "apparmor=web"]).unwrap();
        assert!(!all.privileges.apparmor_disabled);
        assert_eq!(all.apparmor, "web");
        for wrong in ["fly", "no-new-privileges=maybe", "writable-cgroups=yes"] {
            let error = parse(&[wrong]).unwrap_err().to_string();
            assert!(error.contains("invalid --security-opt"), "{error}");
        }
    }
}
