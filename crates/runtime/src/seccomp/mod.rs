//! Seccomp filters: Docker's default profile, profiles in Docker's and in OCI's JSON, and the compiler for all of them.
//!
//! A profile becomes a list of [`Rule`]s for this architecture, then intervals of system call numbers, then a binary
//! search in classic BPF. The default profile takes about 170 instructions (one comparison per call would take about a
//! thousand), and as many again for 32-bit programs. A filter is built once and is a plain vector afterwards.
//!
//! Calls of architectures that the profile does not cover (such as x32) and calls newer than the profile return `ENOSYS`,
//! so that programs fall back to older calls.

mod compile;
mod default;
mod docker;
mod json;
mod table;

use std::sync::Arc;

use oci_spec::runtime::{
    LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
};
use parking_lot::Mutex;

pub use docker::ProfileError;
use table::Programs;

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
}

/// The result of a filter: a `SECCOMP_RET_*` value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Action(u32);

impl Action {
    const ALLOW: Self = Self(0x7fff_0000);
    const fn errno(errno: u32) -> Self {
        Self(0x0005_0000 | errno)
    }
}

/// One comparison of a system call's argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Condition {
    argument: u32,
    operator: LinuxSeccompOperator,
    /// The value, and for `MaskedEq` the mask.
    value: u64,
    /// The value compared with under the mask; only for `MaskedEq`.
    masked: u64,
}

/// `action` for the call `number` when all `conditions` hold.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    number: u32,
    action: Action,
    conditions: Vec<Condition>,
}

/// The rules of a profile, for each architecture that it covers.
#[derive(Clone, Debug)]
struct Rules(Vec<(Programs, Vec<Rule>)>);

impl Rules {
    /// No rules yet, for programs of this architecture and for `older` ones.
    fn none(older: Option<Programs>) -> Self {
        let all = [Programs::Own].into_iter().chain(older);
        Self(all.map(|programs| (programs, Vec::new())).collect())
    }

    /// Adds a rule of a profile. As in runc, its conditions are alternatives if two of them test the same argument.
    fn push_rule(
        &mut self,
        names: &[String],
        action: Action,
        arguments: &[LinuxSeccompArg],
    ) -> Result<(), SeccompError> {
        let mut conditions: Vec<Condition> = Vec::new();
        let mut are_alternatives = false;
        for argument in arguments {
            let index = argument_index(argument.index())?;
            are_alternatives |= conditions.iter().any(|known| known.argument == index);
            conditions.push(Condition {
                argument: index,
                operator: argument.op(),
                value: argument.value(),
                masked: argument.value_two().unwrap_or(0),
            });
        }
        if are_alternatives {
            for condition in conditions {
                self.push(names, action, &[condition]);
            }
        } else {
            self.push(names, action, &conditions);
        }
        Ok(())
    }

    /// Adds a rule for each name; names that an architecture does not have are skipped there, as libseccomp's users do.
    fn push<S: AsRef<str>>(&mut self, names: &[S], action: Action, conditions: &[Condition]) {
        for (programs, rules) in &mut self.0 {
            rules.extend(names.iter().filter_map(|name| {
                let number = programs.number(name.as_ref())?;
                Some(Rule {
                    number,
                    action,
                    conditions: conditions.to_vec(),
                })
            }));
        }
    }

    /// Whether a call is allowed to programs of this architecture whatever its arguments are. The last rule without
    /// conditions decides.
    fn allow(&self, name: &str, default: Action) -> bool {
        let number = Programs::Own.number(name);
        let own = self
            .0
            .iter()
            .find(|(programs, _)| *programs == Programs::Own);
        let mut rules = own.into_iter().flat_map(|(_, rules)| rules);
        let last = rules.rfind(|rule| Some(rule.number) == number);
        last.map_or(default == Action::ALLOW, |rule| {
            rule.conditions.is_empty() && rule.action == Action::ALLOW
        })
    }
}

/// What is wrong with a seccomp section of an OCI spec.
#[derive(Debug, thiserror::Error)]
pub enum SeccompError {
    /// A part of the section that this runtime does not support.
    #[error("linux.seccomp.{0} is not supported")]
    Unsupported(&'static str),
    /// An argument index beyond a call's sixth argument.
    #[error("linux.seccomp.syscalls: argument index {0} is not in 0..=5")]
    Argument(usize),
    /// The profile needs more instructions than the kernel takes (`BPF_MAXINSNS`, 4096).
    #[error(
        "linux.seccomp: the profile needs {0} filter instructions, but the kernel's limit is 4096"
    )]
    TooLong(usize),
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

/// The flags of a profile as seccomp(2) takes them.
fn flags(flags: Option<&[LinuxSeccompFilterFlag]>) -> Result<u32, SeccompError> {
    let number = |flag: &LinuxSeccompFilterFlag| match flag {
        LinuxSeccompFilterFlag::SeccompFilterFlagLog => Ok(1 << 1),
        LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => Ok(1 << 2),
        // One thread only: nothing to synchronise.
        LinuxSeccompFilterFlag::SeccompFilterFlagTsync => Ok(0),
        LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv => Err(
            SeccompError::Unsupported("flags: SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV"),
        ),
    };
    let flags = flags.unwrap_or_default().iter();
    flags.map(number).try_fold(0, |all, flag| Ok(all | flag?))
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

fn argument_index(index: usize) -> Result<u32, SeccompError> {
    match u32::try_from(index) {
        Ok(index @ 0..=5) => Ok(index),
        _ => Err(SeccompError::Argument(index)),
    }
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> Result<Action, SeccompError> {
    if action == LinuxSeccompAction::ScmpActNotify {
        return Err(SeccompError::Unsupported("syscalls.action SCMP_ACT_NOTIFY"));
    }
    // The bits above the error number hold the action.
    Ok(Action(action.as_u32(errno.map(|errno| errno & 0xffff))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_on_the_same_argument_are_alternatives() {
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
    fn a_filter_says_whether_its_process_may_wait() {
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
