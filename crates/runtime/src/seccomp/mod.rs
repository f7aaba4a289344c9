//! Seccomp filters: Docker's default profile, profiles in Docker's and in OCI's JSON, and the compiler for all of them.
//!
//! A profile becomes a list of [`rules::Rule`]s for this architecture, then intervals of system call numbers, then a binary
//! search in classic BPF. The default profile takes fewer than 400 instructions, including the rules for 32-bit
//! programs (one comparison per call would take about two thousand). A filter is built once and is a plain vector afterwards.
//!
//! Calls of architectures that the profile does not cover (such as x32) and calls newer than the profile return `ENOSYS`,
//! so that programs fall back to older calls.

mod compile;
mod default;
mod docker;
mod json;
mod rules;
mod table;

use std::sync::Arc;

use oci_spec::runtime::LinuxSeccomp;
use parking_lot::Mutex;

use self::rules::{Action, Rules, action, flags};
use self::table::Programs;

pub use docker::ProfileError;
pub use rules::SeccompError;

/// A loadable filter: classic BPF instructions and the flags of seccomp(2).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SeccompFilter {
    /// Each is a `struct sock_filter` as the kernel lays it out in memory.
    #[serde(with = "json")]
    pub(crate) program: Vec<u64>,
    pub(crate) flags: u32,
    /// It allows read(2), which is how a container's process waits: it can be loaded before the container is started.
    #[serde(default)]
    pub(crate) lets_wait: bool,
}

impl SeccompFilter {
    /// How many BPF instructions the filter has.
    pub fn instructions(&self) -> usize {
        self.program.len()
    }

    /// Applies the filter to the calling thread and to the threads that it starts afterwards.
    pub fn load(&self) -> std::io::Result<()> {
        crate::sys::process::load_seccomp(&self.program, self.flags)
    }
}

/// Docker's default filter for a container with these capabilities (bit masks by capability number).
///
/// Built once per capability set and shared afterwards.
pub fn default_seccomp(capabilities: u64) -> Arc<SeccompFilter> {
    static BUILT: Mutex<Vec<(u64, Arc<SeccompFilter>)>> = Mutex::new(Vec::new());
    let relevant = capabilities & default::conditional_capabilities();
    let mut built = BUILT.lock();
    if let Some((_, filter)) = built.iter().find(|(key, _)| *key == relevant) {
        return Arc::clone(filter);
    }
    let (rules, refused) = (
        default::rules(relevant, Programs::OLDER),
        Action::errno(libc::EPERM as u32),
    );
    let filter = Arc::new(SeccompFilter {
        program: compile::compile(&rules, refused),
        flags: 0,
        lets_wait: rules.allow("read", refused),
    });
    built.push((relevant, Arc::clone(&filter)));
    filter
}

/// Compiles a custom profile in Docker's JSON format for a container with these capabilities.
pub fn docker_profile(json: &str, capabilities: u64) -> Result<SeccompFilter, ProfileError> {
    let (rules, default, flags) = docker::rules(json, capabilities)?;
    finish(&rules, default, flags).map_err(ProfileError::Seccomp)
}

/// Returns Docker's default profile for a container with these capabilities, as an OCI section for
/// an external runtime.
pub fn section_of_default(capabilities: u64) -> LinuxSeccomp {
    let section = serde_json::json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": libc::EPERM,
        "architectures": docker::architectures(true),
        "syscalls": default::section(capabilities),
    });
    serde_json::from_value(section).expect("a section of constants is valid")
}

/// Converts a custom profile in Docker's JSON format to an OCI section for an external runtime.
pub fn section_of_profile(json: &str, capabilities: u64) -> Result<LinuxSeccomp, ProfileError> {
    shoal_go_json::from_value(docker::section(json, capabilities)?).map_err(ProfileError::Decode)
}

/// Compiles the seccomp section of an OCI spec.
pub(crate) fn from_oci(section: &LinuxSeccomp) -> Result<SeccompFilter, SeccompError> {
    if section
        .listener_path()
        .as_ref()
        .is_some_and(|path| !path.as_os_str().is_empty())
    {
        return Err(SeccompError::Unsupported("listenerPath"));
    }
    let flags = flags(section.flags().as_deref())?;
    let architectures = section.architectures().as_deref();
    let is_for_older = architectures.is_some_and(|all| all.contains(&docker::ARCHITECTURES[1]));
    let mut rules = Rules::none(is_for_older.then_some(Programs::OLDER));
    for syscall in section.syscalls().iter().flatten() {
        let action = action(syscall.action(), syscall.errno_ret())?;
        let arguments = syscall.args().as_deref().unwrap_or_default();
        rules.push_rule(syscall.names(), action, arguments)?;
    }
    finish(
        &rules,
        action(section.default_action(), section.default_errno_ret())?,
        flags,
    )
}

fn finish(rules: &Rules, default: Action, flags: u32) -> Result<SeccompFilter, SeccompError> {
    const BPF_MAXINSNS: usize = 4096;
    let program = compile::compile(rules, default);
    if program.len() > BPF_MAXINSNS {
        return Err(SeccompError::TooLong(program.len()));
    }
    Ok(SeccompFilter {
        program,
        flags,
        lets_wait: rules.allow("read", default),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seccomp_rule_can_match_several_values_of_one_argument() {
        let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{
            "names": ["socket"], "action": "SCMP_ACT_ERRNO",
            "args": [{"value": 38, "op": "SCMP_CMP_EQ"}, {"value": 40, "op": "SCMP_CMP_EQ"}]}]}"#;
        let program = docker_profile(profile, 0).expect("a profile").program;
        let (arch, socket) = (
            Programs::Own.audit_arch(),
            Programs::Own.number("socket").unwrap(),
        );
        let answer = |family| {
            Action(compile::tests::run(
                &program,
                arch,
                socket,
                [family, 0, 0, 0, 0, 0],
            ))
        };
        let denied = Action::errno(1);
        assert_eq!([2, 38, 40].map(answer), [Action::ALLOW, denied, denied]);
    }

    #[test]
    fn the_parser_detects_whether_a_seccomp_profile_allows_the_read_syscall() {
        let allowing = |calls: &str| {
            let profile =
                format!(r#"{{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{calls}]}}"#);
            docker_profile(&profile, 0).expect("a profile").lets_wait
        };
        assert!(default_seccomp(0).lets_wait);
        assert!(allowing(
            r#"{"names": ["write", "read"], "action": "SCMP_ACT_ALLOW"}"#
        ));
        assert!(!allowing(
            r#"{"names": ["write"], "action": "SCMP_ACT_ALLOW"}"#
        ));
        assert!(!allowing(
            r#"{"names": ["read"], "action": "SCMP_ACT_ALLOW", "args": [{"index": 0, "value": 0, "op": "SCMP_CMP_EQ"}]}"#
        ));
    }
}
