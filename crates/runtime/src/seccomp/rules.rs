//! The rules of a seccomp profile, before they are compiled.

use oci_spec::runtime::{
    LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
};

use super::table::Programs;

/// The result of a filter: a `SECCOMP_RET_*` value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Action(pub(super) u32);

impl Action {
    pub(super) const ALLOW: Self = Self(0x7fff_0000);
    pub(super) const fn errno(errno: u32) -> Self {
        Self(0x0005_0000 | errno)
    }
}

/// One comparison of a system call's argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) argument: u32,
    pub(super) operator: LinuxSeccompOperator,
    /// The value to compare with. For `MaskedEq`, this is the mask.
    pub(super) value: u64,
    /// For `MaskedEq`, the value that the masked argument must equal.
    pub(super) masked: u64,
}

/// A rule that applies `action` to the system call `number` if all `conditions` hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) number: u32,
    pub(super) action: Action,
    pub(super) conditions: Vec<Condition>,
}

/// The rules of a profile, for each architecture that it covers.
#[derive(Clone, Debug)]
pub(super) struct Rules(pub(super) Vec<(Programs, Vec<Rule>)>);

impl Rules {
    /// Returns an empty rule set for the native architecture and, if `older` is given, for that compatibility architecture.
    pub(super) fn none(older: Option<Programs>) -> Self {
        let all = [Programs::Own].into_iter().chain(older);
        Self(all.map(|programs| (programs, Vec::new())).collect())
    }

    /// Adds a rule from a profile. As in runc, if two conditions test the same argument, the rule matches when any one
    /// condition holds.
    pub(super) fn push_rule(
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

    /// Adds a rule for each system call name. A name that an architecture lacks is skipped for that architecture.
    pub(super) fn push<S: AsRef<str>>(
        &mut self,
        names: &[S],
        action: Action,
        conditions: &[Condition],
    ) {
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

    /// Returns whether a system call is allowed on the native architecture for all arguments. The last rule without conditions
    /// decides.
    pub(super) fn allow(&self, name: &str, default: Action) -> bool {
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
    #[error("linux.seccomp.syscalls: argument index {0} must be between 0 and 5")]
    Argument(usize),
    /// The profile needs more instructions than the kernel takes (`BPF_MAXINSNS`, 4096).
    #[error(
        "linux.seccomp: the profile needs {0} filter instructions, but the kernel's limit is 4096"
    )]
    TooLong(usize),
}

/// Converts a profile's flags to the flags argument of seccomp(2).
pub(super) fn flags(flags: Option<&[LinuxSeccompFilterFlag]>) -> Result<u32, SeccompError> {
    let number = |flag: &LinuxSeccompFilterFlag| match flag {
        LinuxSeccompFilterFlag::SeccompFilterFlagLog => Ok(1 << 1),
        LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => Ok(1 << 2),
        // The process has only one thread, so there are no other threads to synchronize.
        LinuxSeccompFilterFlag::SeccompFilterFlagTsync => Ok(0),
        LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv => Err(
            SeccompError::Unsupported("flags: SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV"),
        ),
    };
    let flags = flags.unwrap_or_default().iter();
    flags.map(number).try_fold(0, |all, flag| Ok(all | flag?))
}

fn argument_index(index: usize) -> Result<u32, SeccompError> {
    match u32::try_from(index) {
        Ok(index @ 0..=5) => Ok(index),
        _ => Err(SeccompError::Argument(index)),
    }
}

pub(super) fn action(
    action: LinuxSeccompAction,
    errno: Option<u32>,
) -> Result<Action, SeccompError> {
    if action == LinuxSeccompAction::ScmpActNotify {
        return Err(SeccompError::Unsupported("syscalls.action SCMP_ACT_NOTIFY"));
    }
    // Limit the error number to 16 bits, because the higher bits hold the action.
    Ok(Action(action.as_u32(errno.map(|errno| errno & 0xffff))))
}
