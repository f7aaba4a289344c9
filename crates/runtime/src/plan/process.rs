//! Converts the process of a spec to a plan.

use oci_spec::runtime::{Capabilities, LinuxCapabilities, PosixRlimitType, Process};

use super::error::InvalidSpec;
use super::types::{Input, ProcessPlan, Rlimit};
use super::unsupported::{has_text, refuse_first};
use crate::capability::capability_number;
use crate::sys::process::CapabilitySets;
use crate::sys::terminal::TerminalSize;

pub(super) fn process_plan(
    process: &Process,
    user: String,
    groups: Vec<String>,
) -> Result<ProcessPlan, InvalidSpec> {
    refuse_first(&[
        ("process.selinuxLabel", has_text(process.selinux_label())),
        ("process.ioPriority", process.io_priority().is_some()),
        ("process.scheduler", process.scheduler().is_some()),
        (
            "process.execCPUAffinity",
            process.exec_cpu_affinity().is_some(),
        ),
        ("process.commandLine", has_text(process.command_line())),
    ])?;
    let args = process.args().clone().unwrap_or_default();
    if args.first().is_none_or(String::is_empty) {
        return Err(InvalidSpec::invalid("process.args", "no command specified"));
    }
    let env = process.env().clone().unwrap_or_default();
    for (field, texts) in [("process.args", &args), ("process.env", &env)] {
        if texts.iter().any(|text| text.contains('\0')) {
            return Err(InvalidSpec::invalid(field, "contains a NUL character"));
        }
    }
    let cwd = process.cwd().to_string_lossy().into_owned();
    let cwd = if cwd.is_empty() { "/".to_owned() } else { cwd };
    if !cwd.starts_with('/') {
        return Err(InvalidSpec::invalid(
            "process.cwd",
            format!("the working directory '{cwd}' is invalid, it needs to be an absolute path"),
        ));
    }
    if let Some(score) = process
        .oom_score_adj()
        .filter(|score| !(-1000..=1000).contains(score))
    {
        return Err(InvalidSpec::invalid(
            "process.oomScoreAdj",
            format!("{score} must be between -1000 and 1000"),
        ));
    }
    let mut rlimits = Vec::new();
    for limit in process.rlimits().iter().flatten() {
        if limit.soft() > limit.hard() {
            return Err(InvalidSpec::invalid(
                "process.rlimits",
                format!("{}: the soft limit is above the hard limit", limit.typ()),
            ));
        }
        let resource = rlimit_number(limit.typ());
        rlimits.push(Rlimit {
            resource,
            soft: limit.soft(),
            hard: limit.hard(),
        });
    }
    let characters = |count: u64| u16::try_from(count).unwrap_or(u16::MAX);
    let size = process.console_size().filter(|size| size.height() > 0);
    let identity = process.user();
    let extra = identity
        .additional_gids()
        .iter()
        .flatten()
        .map(ToString::to_string);
    Ok(ProcessPlan {
        args,
        env,
        cwd,
        user,
        uid: identity.uid(),
        gid: identity.gid(),
        groups: groups.into_iter().chain(extra).collect(),
        umask: identity.umask().unwrap_or(0o022),
        capabilities: process
            .capabilities()
            .as_ref()
            .map(capability_sets)
            .unwrap_or_default(),
        rlimits,
        no_new_privileges: process.no_new_privileges().unwrap_or(false),
        apparmor: process
            .apparmor_profile()
            .clone()
            .filter(|profile| !profile.is_empty()),
        oom_score_adj: process.oom_score_adj(),
        init: false,
        terminal: process.terminal() == Some(true),
        terminal_size: size.map(|size| TerminalSize {
            rows: characters(size.height()),
            columns: characters(size.width()),
        }),
        input: Input::Nothing,
    })
}

fn capability_sets(sets: &LinuxCapabilities) -> CapabilitySets {
    CapabilitySets {
        bounding: mask(sets.bounding().as_ref()),
        effective: mask(sets.effective().as_ref()),
        permitted: mask(sets.permitted().as_ref()),
        inheritable: mask(sets.inheritable().as_ref()),
        ambient: mask(sets.ambient().as_ref()),
    }
}

fn mask(capabilities: Option<&Capabilities>) -> u64 {
    let names = capabilities.into_iter().flatten().map(ToString::to_string);
    names
        .filter_map(|name| capability_number(&name))
        .fold(0, |mask, number| mask | 1 << number)
}

/// The numbers of x86 and arm64 (`<asm-generic/resource.h>`).
fn rlimit_number(limit: PosixRlimitType) -> u32 {
    match limit {
        PosixRlimitType::RlimitCpu => 0,
        PosixRlimitType::RlimitFsize => 1,
        PosixRlimitType::RlimitData => 2,
        PosixRlimitType::RlimitStack => 3,
        PosixRlimitType::RlimitCore => 4,
        PosixRlimitType::RlimitRss => 5,
        PosixRlimitType::RlimitNproc => 6,
        PosixRlimitType::RlimitNofile => 7,
        PosixRlimitType::RlimitMemlock => 8,
        PosixRlimitType::RlimitAs => 9,
        PosixRlimitType::RlimitLocks => 10,
        PosixRlimitType::RlimitSigpending => 11,
        PosixRlimitType::RlimitMsgqueue => 12,
        PosixRlimitType::RlimitNice => 13,
        PosixRlimitType::RlimitRtprio => 14,
        PosixRlimitType::RlimitRttime => 15,
    }
}
