//! `AppArmor` profiles for containers: Docker's default profile, which is loaded on demand, or one that an administrator has
//! loaded.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use tracing::warn;

use super::error::StepError;
use crate::blueprint::Blueprint;
use crate::error::EngineError;

/// The name of Docker's default profile, which scripts and tools expect.
pub const DEFAULT: &str = "docker-default";
pub const UNCONFINED: &str = "unconfined";

const MODULE: &str = "/sys/module/apparmor/parameters/enabled";
/// Lists the loaded profiles, one per line, with the mode in parentheses.
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// The locations of `apparmor_parser(8)`, which compiles and loads profiles.
const PARSERS: [&str; 2] = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"];

/// The policy version of the default profile, if the parser is new enough to have it. Without it, AppArmor 4.1 does not count
/// Unix sockets as `network`.
const ABI: &str = "/etc/apparmor.d/abi/3.0";
/// An administrator's own version of the default profile.
const CUSTOM_PROFILE: &str = "/etc/apparmor.d/docker-default";

/// The default profile. It denies mounts and changes to kernel settings, even to programs that have the capabilities.
const PROFILE: &str = "
profile docker-default flags=(attach_disconnected, mediate_deleted) {
  file,
  network,
  capability,
  umount,
  signal (receive) peer=unconfined,
  signal (receive) peer=runc,
  signal (receive) peer=crun,
  signal (send, receive) peer=docker-default,
  ptrace (trace, tracedby, read, readby) peer=docker-default,

  deny network alg,
  deny network vsock,
  deny mount,
  deny /proc/* w,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi,sys}/** wkl,
  deny /proc/sysrq-trigger rwklx,
  deny /proc/kcore rwklx,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** wklx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwklx,
  deny /sys/fs/{bpf,btrfs,ext4,f2fs,fuse,pstore,resctrl,selinux,smackfs,xfs}/** wklx,
}
";

/// Whether this process has loaded the default profile. One that was loaded earlier may be from an older release.
static IS_CURRENT: AtomicBool = AtomicBool::new(false);

/// Whether `AppArmor` is enabled in the kernel. A user namespace cannot load profiles, so its
/// containers keep the daemon's profile.
pub fn is_on() -> bool {
    !shoal_runtime::is_in_user_namespace()
        && fs::read_to_string(MODULE).is_ok_and(|text| text.trim() == "Y")
}

/// Whether containers run unconfined because `apparmor_parser` is missing.
pub fn is_lacking() -> bool {
    is_on() && parser().is_none()
}

fn parser() -> Option<&'static str> {
    PARSERS
        .into_iter()
        .find(|parser| Path::new(parser).exists())
}

/// Returns the container's profile on a kernel with `AppArmor`.
pub fn wanted(blueprint: &Blueprint) -> &str {
    let host = &blueprint.host;
    match host.apparmor.as_str() {
        "" if host.privileged || blueprint.spec.privileges.apparmor_disabled => UNCONFINED,
        "" => DEFAULT,
        named => named,
    }
}

/// Rejects a profile that is not loaded.
pub(crate) fn check(blueprint: &Blueprint) -> Result<(), EngineError> {
    let named = &blueprint.host.apparmor;
    if matches!(named.as_str(), "" | DEFAULT | UNCONFINED) || is_on() {
        return Ok(());
    }
    Err(EngineError::Invalid(format!(
        "AppArmor profile {named:?}: AppArmor is not enabled on this host, or the daemon runs in a user namespace; omit the option, or use apparmor=unconfined"
    )))
}

/// Returns the container's profile, loading it if needed, or `None` if the container runs without one.
pub(super) fn provide(blueprint: &Blueprint) -> Result<Option<String>, StepError> {
    if !is_on() {
        return Ok(None);
    }
    let wanted = wanted(blueprint);
    // Profiles cannot be listed if securityfs is not mounted.
    let loaded = fs::read_to_string(PROFILES).unwrap_or_default();
    let is_loaded = has(&loaded, wanted);
    let may_be_stale = wanted == DEFAULT
        && !IS_CURRENT.load(Ordering::Relaxed)
        && parser().is_some()
        && !Path::new(CUSTOM_PROFILE).exists();
    if wanted == UNCONFINED || (is_loaded && !may_be_stale) {
        return Ok(Some(wanted.to_owned()));
    }
    if wanted != DEFAULT {
        return Err(StepError::Permanent(format!(
            "AppArmor profile {wanted:?} is not loaded: load it with apparmor_parser, then start the container again"
        )));
    }
    let Some(parser) = parser() else {
        warn!(
            "containers run without an AppArmor profile because apparmor_parser is not installed"
        );
        return Ok(None);
    };
    match load(parser) {
        Ok(()) => {}
        Err(error) if is_loaded => {
            warn!(%error, "failed to replace the AppArmor profile {DEFAULT}; using the loaded one");
        }
        Err(error) => {
            return Err(StepError::Transient(format!(
                "AppArmor is enabled, but the profile {DEFAULT} could not be loaded: {error}"
            )));
        }
    }
    IS_CURRENT.store(true, Ordering::Relaxed);
    Ok(Some(DEFAULT.to_owned()))
}

fn has(loaded: &str, profile: &str) -> bool {
    let mut names = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
    names.any(|(name, _)| name == profile)
}

fn load(parser: &str) -> io::Result<()> {
    let mut child = Command::new(parser)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        if Path::new(ABI).exists() {
            writeln!(input, "abi \"{ABI}\",")?;
        }
        input.write_all(PROFILE.as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(said.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::make::tests::blueprint;

    #[test]
    fn containers_have_the_default_profile_unless_they_say_otherwise() {
        let mut container = blueprint();
        assert_eq!(wanted(&container), DEFAULT);
        container.spec.privileges.apparmor_disabled = true;
        assert_eq!(wanted(&container), UNCONFINED);
        container = blueprint();
        container.host.privileged = true;
        assert_eq!(wanted(&container), UNCONFINED);
        "web".clone_into(&mut container.host.apparmor);
        assert_eq!(wanted(&container), "web");
    }

    #[test]
    fn loaded_profiles_are_found_by_their_whole_name() {
        let loaded = "/usr/bin/man (enforce)\ndocker-default (enforce)\nmy app (complain)\n";
        assert!(has(loaded, "docker-default") && has(loaded, "my app"));
        assert!(!has(loaded, "docker") && !has(loaded, "app") && !has("", "docker-default"));
    }
}
