//! Custom profiles in Docker's JSON format: an OCI section whose rules may depend on capabilities, architecture and kernel.

use oci_spec::runtime::{Arch, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag};
use serde::Deserialize;
use serde_json::{Value, json};

use super::rules::{Action, Rules, SeccompError, action, flags};
use super::table::Programs;
use crate::capability::capability_number;

/// Why a custom seccomp profile cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// It is not JSON in Docker's format.
    #[error("decoding seccomp profile failed: {0}")]
    Decode(shoal_go_json::ReadError),
    /// A rule contains an unknown name.
    #[error("seccomp profile: {0}")]
    Invalid(String),
    /// A rule cannot be compiled.
    #[error(transparent)]
    Seccomp(#[from] SeccompError),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: LinuxSeccompAction,
    default_errno_ret: Option<u32>,
    syscalls: Vec<Syscall>,
    flags: Vec<LinuxSeccompFilterFlag>,
    /// Names, because a profile may list architectures that this release does not know.
    architectures: Vec<String>,
    arch_map: Vec<ArchitectureGroup>,
}

/// An architecture and its sub-architectures, which share rules.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchitectureGroup {
    architecture: String,
    sub_architectures: Vec<String>,
}

impl Profile {
    /// Whether it also covers 32-bit programs.
    fn is_for_older(&self) -> bool {
        let name = |arch| json!(arch).as_str().unwrap_or_default().to_owned();
        let [own, older] = ARCHITECTURES.map(name);
        let mut sisters = self.arch_map.iter();
        self.architectures.contains(&older)
            || sisters.any(|of| of.architecture == own && of.sub_architectures.contains(&older))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Syscall {
    name: String,
    names: Vec<String>,
    action: LinuxSeccompAction,
    errno_ret: Option<u32>,
    args: Vec<LinuxSeccompArg>,
    includes: Filter,
    excludes: Filter,
}

impl Syscall {
    fn names(&self) -> &[String] {
        if self.name.is_empty() {
            &self.names
        } else {
            std::slice::from_ref(&self.name)
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Filter {
    caps: Vec<String>,
    arches: Vec<String>,
    min_kernel: String,
}

/// The rules of a profile for a container with these capabilities on this machine, its default action, and its flags.
pub(super) fn rules(json: &str, capabilities: u64) -> Result<(Rules, Action, u32), ProfileError> {
    let profile: Profile =
        shoal_go_json::from_slice(json.as_bytes()).map_err(ProfileError::Decode)?;
    let default = action(profile.default_action, profile.default_errno_ret)?;
    let flags = flags(Some(&profile.flags))?;
    let kernel = running_kernel();
    let mut rules = Rules::none(profile.is_for_older().then_some(Programs::OLDER));
    for syscall in profile.syscalls {
        if !syscall.name.is_empty() && !syscall.names.is_empty() {
            return Err(ProfileError::Invalid(
                "use either 'name' or 'names' in a rule".to_owned(),
            ));
        }
        if !applies(&syscall, capabilities, kernel)? {
            continue;
        }
        let action = action(syscall.action, syscall.errno_ret)?;
        rules.push_rule(syscall.names(), action, &syscall.args)?;
    }
    Ok((rules, default, flags))
}

/// Returns the parts of a profile that apply to a container with these capabilities on this machine, as
/// an OCI section.
pub(super) fn section(json: &str, capabilities: u64) -> Result<Value, ProfileError> {
    // Validate the profile first.
    rules(json, capabilities)?;
    let profile: Profile =
        shoal_go_json::from_slice(json.as_bytes()).map_err(ProfileError::Decode)?;
    let kernel = running_kernel();
    let mut calls = Vec::new();
    for syscall in &profile.syscalls {
        if applies(syscall, capabilities, kernel)? {
            calls.push(json!({
                "names": syscall.names(),
                "action": syscall.action,
                "errnoRet": syscall.errno_ret,
                "args": syscall.args,
            }));
        }
    }
    Ok(json!({
        "defaultAction": profile.default_action,
        "defaultErrnoRet": profile.default_errno_ret,
        "architectures": architectures(profile.is_for_older()),
        "flags": profile.flags,
        "syscalls": calls,
    }))
}

/// This machine's architecture, and the 32-bit architecture that it also runs.
pub(super) const ARCHITECTURES: [Arch; 2] = if cfg!(target_arch = "aarch64") {
    [Arch::ScmpArchAarch64, Arch::ScmpArchArm]
} else {
    [Arch::ScmpArchX86_64, Arch::ScmpArchX86]
};

pub(super) fn architectures(older: bool) -> &'static [Arch] {
    if older {
        &ARCHITECTURES
    } else {
        &ARCHITECTURES[..1]
    }
}

fn applies(rule: &Syscall, capabilities: u64, kernel: (u32, u32)) -> Result<bool, ProfileError> {
    let arch = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    // No container has a capability that this release does not know.
    let has = |name: &String| {
        capability_number(name).is_some_and(|number| capabilities & (1 << number) != 0)
    };
    let newer = |filter: &Filter| match filter.min_kernel.as_str() {
        "" => Ok(None),
        text => parse_version(text)
            .map(|wanted| Some(kernel >= wanted))
            .ok_or_else(|| {
                ProfileError::Invalid(format!("minKernel {text} is not <major>.<minor>"))
            }),
    };
    if rule.excludes.caps.iter().any(has) || !rule.includes.caps.iter().all(has) {
        return Ok(false);
    }
    let listed = |filter: &Filter| filter.arches.iter().any(|name| name == arch);
    Ok(!listed(&rule.excludes)
        && newer(&rule.excludes)? != Some(true)
        && (rule.includes.arches.is_empty() || listed(&rule.includes))
        && newer(&rule.includes)? != Some(false))
}

fn running_kernel() -> (u32, u32) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    parse_version(&release).unwrap_or((0, 0))
}

/// The first two numbers of a kernel version.
fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.split(|character: char| !character.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str = r#"{
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [
            {"names": ["mkdirat", "no_such_call"], "action": "SCMP_ACT_ERRNO", "errnoRet": 5},
            {"name": "fchmod", "action": "SCMP_ACT_ERRNO", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"name": "fchown", "action": "SCMP_ACT_ERRNO", "includes": {"minKernel": "999.0"}},
            {"name": "unlinkat", "action": "SCMP_ACT_ERRNO", "excludes": {"caps": ["CAP_CHOWN"]}}
        ]}"#;

    #[test]
    fn seccomp_rules_can_depend_on_capabilities_and_the_kernel_version() {
        let count = |capabilities| {
            let (rules, ..) = rules(PROFILE, capabilities).expect("a valid profile");
            rules.0[0].1.len()
        };
        assert_eq!(count(1), 1);
        assert_eq!(count(1 | 1 << 21), 2);
        assert_eq!(count(0), 2);
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_architectures_and_flags_of_a_seccomp_profile_are_applied() {
        let of = |more: &str| {
            let json = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW"{more}}}"#);
            let (rules, _, flags) = rules(&json, 0).expect("a valid profile");
            (rules.0.len(), flags)
        };
        assert_eq!(of(""), (1, 0));
        assert_eq!(of(r#", "architectures": ["SCMP_ARCH_X86"]"#), (2, 0));
        let map = r#", "archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86", "SCMP_ARCH_X32"]}]"#;
        assert_eq!(of(map), (2, 0));
        assert_eq!(of(r#", "flags": ["SECCOMP_FILTER_FLAG_LOG"]"#), (1, 2));
    }

    #[test]
    fn the_seccomp_profile_parser_accepts_null_fields() {
        let profile = r#"{
            "DefaultAction": "SCMP_ACT_ALLOW", "flags": null, "architectures": null,
            "archMap": [{"architecture": "SCMP_ARCH_FUTURE", "subArchitectures": null}],
            "SYSCALLS": [
                {"name": "", "Names": ["mkdirat"], "action": "SCMP_ACT_ERRNO", "args": null, "includes": null,
                 "excludes": {"caps": ["CAP_FUTURE"], "arches": null, "minKernel": ""}},
                {"names": ["chdir"], "action": "SCMP_ACT_ERRNO", "includes": {"caps": ["CAP_FUTURE"]}}
            ]}"#;
        let (rules, default, _) = rules(profile, u64::MAX).expect("a valid profile");
        assert!(!rules.allow("mkdirat", default) && rules.allow("chdir", default));
        crate::section_of_profile(profile, 0).expect("a section for another runtime");
    }

    #[test]
    fn the_parser_explains_why_a_seccomp_profile_is_invalid() {
        let message = |json| rules(json, 0).expect_err(json).to_string();
        assert!(message("{").starts_with("decoding seccomp profile failed: "));
        assert!(message("{}").contains("defaultAction"));
        let wrong = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":7}]}"#;
        assert!(message(wrong).contains("syscalls[0].names"));
        let both = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"name":"a","names":["b"],"action":"SCMP_ACT_ALLOW"}]}"#;
        assert!(
            rules(both, 0)
                .expect_err("both")
                .to_string()
                .contains("either 'name' or 'names'")
        );
    }
}
