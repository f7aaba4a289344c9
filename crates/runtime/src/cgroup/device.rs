//! Device rules: as an eBPF program for v2, as lines for the v1 controller.

use std::fs;
use std::io::Write;
use std::path::Path;

use super::error::{CgroupError, failed};
use crate::plan::{DeviceKind, DeviceRule};

/// Access bits of `struct bpf_cgroup_dev_ctx` (`<linux/bpf.h>`).
const MKNOD: u32 = 1;
const READ: u32 = 2;
const WRITE: u32 = 4;
const ALL: u32 = MKNOD | READ | WRITE;

/// Compiles the rules. The last matching rule decides, and access that matches none is allowed, as in a new v1
/// group.
///
/// An allow rule matches if it covers all of the requested access, and a deny rule if it covers any of it.
pub(super) fn program(rules: &[DeviceRule]) -> Vec<u64> {
    // r1 = context; r2 = access, r3 = type, r4 = major, r5 = minor, r6 = scratch, r0 = result.
    let mut code = vec![
        instruction(0x61, 2, 1, 0, 0),      // r2 = ctx->access_type
        instruction(0xbf, 3, 2, 0, 0),      // r3 = r2
        instruction(0x57, 3, 0, 0, 0xffff), // r3 &= 0xffff
        instruction(0x77, 2, 0, 0, 16),     // r2 >>= 16
        instruction(0x61, 4, 1, 4, 0),      // r4 = ctx->major
        instruction(0x61, 5, 1, 8, 0),      // r5 = ctx->minor
    ];
    for rule in rules.iter().rev() {
        let block = block(rule);
        let unconditional = block.len() == 2;
        code.extend(block);
        // Code after an unconditional rule is unreachable, which the verifier rejects.
        if unconditional {
            return code;
        }
    }
    code.extend(verdict(true));
    code
}

fn block(rule: &DeviceRule) -> Vec<u64> {
    const JNE: u8 = 0x55;
    const JEQ: u8 = 0x15;
    let bits = [(rule.mknod, MKNOD), (rule.read, READ), (rule.write, WRITE)];
    let access = bits
        .iter()
        .filter(|(on, _)| *on)
        .fold(0, |mask, (_, bit)| mask | bit);
    // Tests as (instructions before the jump, jump code, register, value); each jumps to the end of the block.
    let mut tests: Vec<(Vec<u64>, u8, u8, u32)> = Vec::new();
    if let Some(kind) = rule.kind {
        let kind = match kind {
            DeviceKind::Block => 1,
            DeviceKind::Character => 2,
        };
        tests.push((Vec::new(), JNE, 3, kind));
    }
    if access != ALL {
        let (mask, jump) = if rule.allow {
            (ALL & !access, JNE)
        } else {
            (access, JEQ)
        };
        let masked = vec![
            instruction(0xbf, 6, 2, 0, 0),
            instruction(0x57, 6, 0, 0, mask),
        ];
        tests.push((masked, jump, 6, 0));
    }
    if let Some(major) = rule.major {
        tests.push((Vec::new(), JNE, 4, major));
    }
    if let Some(minor) = rule.minor {
        tests.push((Vec::new(), JNE, 5, minor));
    }
    let mut code = verdict(rule.allow);
    for (before, jump, register, value) in tests.into_iter().rev() {
        let over = i16::try_from(code.len()).expect("a rule has at most a dozen instructions");
        let mut test = before;
        test.push(instruction(jump, register, 0, over, value));
        test.extend(code);
        code = test;
    }
    code
}

fn verdict(allow: bool) -> Vec<u64> {
    vec![
        instruction(0xb7, 0, 0, 0, u32::from(allow)),
        instruction(0x95, 0, 0, 0, 0),
    ]
}

/// Packs a `struct bpf_insn` in its little-endian memory layout.
fn instruction(code: u8, destination: u8, source: u8, offset: i16, value: u32) -> u64 {
    let [o0, o1] = offset.to_le_bytes();
    let [v0, v1, v2, v3] = value.to_le_bytes();
    u64::from_le_bytes([code, source << 4 | destination, o0, o1, v0, v1, v2, v3])
}

/// Whether the rules deny everything and then only allow devices. The v1 controller cannot express other lists exactly.
pub(super) fn is_allow_list(rules: &[DeviceRule]) -> bool {
    let covers_all = |rule: &DeviceRule| {
        let is_any = rule.kind.is_none() && rule.major.is_none() && rule.minor.is_none();
        is_any && rule.read && rule.write && rule.mknod
    };
    let mut rest = rules
        .iter()
        .skip_while(|rule| !rule.allow && covers_all(rule));
    rest.all(|rule| rule.allow)
}

/// Writes the rules to `devices.allow` and `devices.deny`.
pub(super) fn write_v1(group: &Path, rules: &[DeviceRule]) -> Result<(), CgroupError> {
    for run in rules.chunk_by(|a, b| a.allow == b.allow) {
        let path = group.join(if run[0].allow {
            "devices.allow"
        } else {
            "devices.deny"
        });
        let mut file = fs::File::create(&path).map_err(failed("open", &path))?;
        // The kernel accepts one rule per write.
        for rule in run {
            let written = file.write_all(line(rule).as_bytes());
            written.map_err(failed("write a device rule to", &path))?;
        }
    }
    Ok(())
}

fn line(rule: &DeviceRule) -> String {
    let number = |value: Option<u32>| value.map_or_else(|| "*".to_owned(), |n| n.to_string());
    let letters = [(rule.read, 'r'), (rule.write, 'w'), (rule.mknod, 'm')];
    let access: String = letters
        .iter()
        .filter(|(on, _)| *on)
        .map(|(_, letter)| *letter)
        .collect();
    let kind = match rule.kind {
        None => return "a".to_owned(),
        Some(DeviceKind::Block) => 'b',
        Some(DeviceKind::Character) => 'c',
    };
    format!(
        "{kind} {}:{} {access}",
        number(rule.major),
        number(rule.minor)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_rules_compile_to_bpf_and_to_the_cgroup_v1_format() {
        let deny_all = DeviceRule {
            allow: false,
            kind: None,
            major: None,
            minor: None,
            read: true,
            write: true,
            mknod: true,
        };
        let null = DeviceRule {
            allow: true,
            kind: Some(DeviceKind::Character),
            major: Some(1),
            minor: Some(3),
            ..deny_all
        };
        assert_eq!(program(&[deny_all]).len(), 8);
        assert_eq!(program(&[deny_all, null]).len(), 6 + 5 + 2);
        assert!(is_allow_list(&[deny_all, null]) && !is_allow_list(&[deny_all, null, deny_all]));
        assert_eq!(line(&deny_all), "a");
        assert_eq!(line(&null), "c 1:3 rwm");
    }
}
