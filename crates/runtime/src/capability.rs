//! The names and numbers of Linux capabilities.

/// Capability names in the order of their numbers (`<linux/capability.h>`).
const CAPABILITIES: &str = "\
CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE \
NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN \
SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE \
MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";

/// The names of all capabilities, in the order of their numbers.
pub fn capability_names() -> Vec<String> {
    let names = CAPABILITIES.split_whitespace();
    names.map(|name| format!("CAP_{name}")).collect()
}

/// The number of a capability, with or without its `CAP_` prefix.
pub(crate) fn capability_number(name: &str) -> Option<u32> {
    let name = name.strip_prefix("CAP_").unwrap_or(name);
    CAPABILITIES
        .split_whitespace()
        .zip(0..)
        .find(|(known, _)| *known == name)
        .map(|(_, n)| n)
}
