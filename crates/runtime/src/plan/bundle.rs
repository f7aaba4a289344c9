//! Converts a bundle's `config.json` to a plan: the settings of engine containers, plus those that only OCI runtime callers
//! use.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{
    Hook, Hooks, Linux, LinuxIdMapping, LinuxNamespace, LinuxNamespaceType, Mount, Process, Spec,
};

use super::error::InvalidSpec;
use super::prepare::CreateRequest;
use super::process::process_plan;
use super::types::{
    DeviceRule, EtcFiles, Input, Layer, LogConfig, MountPlan, Namespaces, Plan, ProcessPlan, Rootfs,
};
use super::{default, limits, mounts, sysctl};
use crate::sys::mount::parse_propagation;

/// A container whose root is a directory that the caller provides.
#[derive(Debug)]
pub(crate) struct BundlePlan {
    /// Its layers, `/etc` files and log are unused here.
    pub(crate) container: Plan,
    pub(crate) process: ProcessPlan,
    pub(crate) root: PathBuf,
    /// The requested path of the container's cgroups; empty for the default.
    pub(crate) cgroups_path: String,
    /// `MS_*` propagation flags for the container's root, applied after it becomes the root.
    pub(crate) propagation: Option<u64>,
    /// The ID mappings, if the container has its own user namespace.
    pub(crate) mappings: Option<Mappings>,
    pub(crate) hooks: Hooks,
}

/// Maps the users and groups of a user namespace to those of the host.
#[derive(Clone, Debug)]
pub(crate) struct Mappings {
    pub(crate) uids: Vec<LinuxIdMapping>,
    pub(crate) gids: Vec<LinuxIdMapping>,
}

impl BundlePlan {
    /// Checks and resolves the spec of the bundle in the directory `bundle`, which is absolute.
    pub(crate) fn new(id: &str, bundle: &Path, mut spec: Spec) -> Result<Self, InvalidSpec> {
        check_version(spec.version())?;
        let missing = |field| InvalidSpec::invalid(field, "is missing");
        let root = spec.root().as_ref().ok_or_else(|| missing("root"))?;
        let root = bundle.join(root.path());
        let process = spec.process().as_ref();
        let process = process.ok_or_else(|| missing("process"))?;
        let own = ProcessPlan::of_bundle(process)?;
        let hooks = spec.hooks_mut().take().unwrap_or_default();
        check_hooks(&hooks)?;
        let mut plan_mounts = Vec::new();
        for mount in spec.mounts_mut().take().into_iter().flatten() {
            plan_mounts.push(mount_plan(mount, bundle)?);
        }
        let hostname = spec.hostname_mut().take().filter(|name| !name.is_empty());
        let domainname = spec.domainname_mut().take().filter(|name| !name.is_empty());
        let mut linux = spec.linux_mut().take().ok_or_else(|| missing("linux"))?;
        let cgroups_path = linux.cgroups_path_mut().take().unwrap_or_default();
        let propagation = linux.rootfs_propagation_mut().take();
        let sysctls = linux.sysctl_mut().take();
        let mappings = mappings(&mut linux)?;
        spec.set_linux(Some(linux));

        let mut container = Plan::new(request(spec))?;
        id.clone_into(&mut container.id);
        container.mounts = plan_mounts;
        container.process = own.clone();
        container.device_rules = device_rules(&container)?;
        let reached = reached(&container.namespaces);
        if (hostname.is_some() || domainname.is_some()) && !reached.owns(libc::CLONE_NEWUTS) {
            let reason = "cannot be set without a UTS namespace";
            return Err(InvalidSpec::invalid("hostname", reason));
        }
        (container.hostname, container.domainname) = (hostname, domainname);
        let mut asked = Linux::default();
        asked.set_sysctl(sysctls);
        container.sysctls = sysctl::plan(&asked, &reached)?;
        Ok(Self {
            container,
            process: own,
            root,
            cgroups_path: cgroups_path.to_string_lossy().into_owned(),
            propagation: propagation
                .filter(|word| !word.is_empty())
                .map(|word| flags(&word))
                .transpose()?,
            mappings,
            hooks,
        })
    }
}

impl ProcessPlan {
    /// Checks and resolves any process of a bundle's container.
    pub(crate) fn of_bundle(process: &Process) -> Result<Self, InvalidSpec> {
        let mut plan = process_plan(process, String::new(), Vec::new())?;
        // The kernel rejects other ambient capabilities, and runc's default spec contains some.
        let sets = &mut plan.capabilities;
        sets.ambient &= sets.permitted & sets.inheritable;
        plan.env = without_duplicates(&plan.env);
        Ok(plan)
    }
}

impl Mappings {
    /// Returns the host uid of a user in the container.
    pub(crate) fn host_uid(&self, uid: u32) -> Option<u32> {
        self.uids.iter().find_map(|range| {
            let distance = uid.checked_sub(range.container_id())?;
            (distance < range.size()).then(|| range.host_id().saturating_add(distance))
        })
    }

    /// Formats ranges for `/proc/PID/uid_map` (user_namespaces(7)).
    pub(crate) fn lines(ranges: &[LinuxIdMapping]) -> String {
        let line = |range: &LinuxIdMapping| {
            let (inside, outside) = (range.container_id(), range.host_id());
            format!("{inside} {outside} {}\n", range.size())
        };
        ranges.iter().map(line).collect()
    }
}

/// Keeps the last value of each variable, as runc does. getenv(3) would return the first.
fn without_duplicates(env: &[String]) -> Vec<String> {
    let mut seen = HashSet::new();
    let last = env
        .iter()
        .rev()
        .filter(|entry| seen.insert(entry.split('=').next()));
    let mut env: Vec<String> = last.cloned().collect();
    env.reverse();
    env
}

/// Accepts later minor versions, because their unsupported fields are rejected by name.
fn check_version(version: &str) -> Result<(), InvalidSpec> {
    // runc also runs specs without a version, or with one from before 1.0.
    if version.is_empty() || version.starts_with("0.") || version.starts_with("1.") {
        return Ok(());
    }
    Err(InvalidSpec::invalid(
        "ociVersion",
        format!("unsupported version {version:?}: expected 1.x"),
    ))
}

fn check_hooks(hooks: &Hooks) -> Result<(), InvalidSpec> {
    for (field, hook) in all(hooks) {
        if !hook.path().is_absolute() {
            let reason = format!("{} is not an absolute path", hook.path().display());
            return Err(InvalidSpec::invalid(field, reason));
        }
        if hook.timeout().is_some_and(|seconds| seconds <= 0) {
            let reason = "the timeout must be more than 0 seconds";
            return Err(InvalidSpec::invalid(field, reason));
        }
    }
    Ok(())
}

pub(super) fn all(hooks: &Hooks) -> impl Iterator<Item = (&'static str, &Hook)> {
    let lists = [
        ("hooks.prestart", hooks.prestart()),
        ("hooks.createRuntime", hooks.create_runtime()),
        ("hooks.createContainer", hooks.create_container()),
        ("hooks.startContainer", hooks.start_container()),
        ("hooks.poststart", hooks.poststart()),
        ("hooks.poststop", hooks.poststop()),
    ];
    lists
        .into_iter()
        .flat_map(|(field, list)| list.iter().flatten().map(move |hook| (field, hook)))
}

/// Allows any mount, because the caller already controls the host.
fn mount_plan(mut mount: Mount, bundle: &Path) -> Result<MountPlan, InvalidSpec> {
    let options = mount.options().iter().flatten();
    let is_bind = mount.typ().as_deref() == Some("bind")
        || options
            .clone()
            .any(|word| word == "bind" || word == "rbind");
    if let Some(source) = mount.source().clone().filter(|_| is_bind) {
        mount.set_source(Some(bundle.join(source)));
    }
    mount.set_destination(Path::new("/").join(mount.destination()));
    let no_mappings = |list: &Option<Vec<_>>| list.as_ref().is_none_or(Vec::is_empty);
    if no_mappings(mount.uid_mappings()) && no_mappings(mount.gid_mappings()) {
        mount.set_uid_mappings(None);
        mount.set_gid_mappings(None);
    }
    mounts::mount_plan(&mount, |kind| !kind.is_empty() && kind != "none")
}

/// Takes the container's own user namespace out of a spec.
fn mappings(linux: &mut Linux) -> Result<Option<Mappings>, InvalidSpec> {
    let uids = linux.uid_mappings_mut().take().unwrap_or_default();
    let gids = linux.gid_mappings_mut().take().unwrap_or_default();
    let is_own = |namespace: &LinuxNamespace| {
        let path = namespace.path().as_ref();
        let is_new = path.is_none_or(|path| path.as_os_str().is_empty());
        namespace.typ() == LinuxNamespaceType::User && is_new
    };
    let mut namespaces = linux.namespaces_mut().take().unwrap_or_default();
    let has_own = namespaces.iter().any(is_own);
    namespaces.retain(|namespace| !is_own(namespace));
    linux.set_namespaces(Some(namespaces));
    let invalid = |field, reason: &str| Err(InvalidSpec::invalid(field, reason));
    match (has_own, uids.is_empty(), gids.is_empty()) {
        (false, true, true) => Ok(None),
        (false, ..) => invalid(
            "linux.uidMappings/gidMappings",
            "ID mappings need a new user namespace; joining an existing one is not supported",
        ),
        (true, true, _) => invalid("linux.uidMappings", "required for a user namespace"),
        (true, _, true) => invalid("linux.gidMappings", "required for a user namespace"),
        (true, false, false) => Ok(Some(Mappings { uids, gids })),
    }
}

/// Denies all devices except those that the spec allows and the default ones, which are always
/// allowed.
fn device_rules(container: &Plan) -> Result<Vec<DeviceRule>, InvalidSpec> {
    let usual = default::device_rules();
    let usual: Result<Vec<_>, _> = usual.iter().map(limits::device_rule).collect();
    let mut rules = usual?;
    let allowed = rules.split_off(1);
    rules.extend(&container.device_rules);
    rules.extend(allowed);
    Ok(rules)
}

/// Treats joined namespaces as the container's own, because the caller created them for it.
fn reached(namespaces: &Namespaces) -> Namespaces {
    let joined = namespaces.joined.iter().map(|(flag, _)| flag);
    Namespaces {
        clone_flags: joined.fold(namespaces.clone_flags, |all, flag| all | flag),
        ..namespaces.clone()
    }
}

fn flags(word: &str) -> Result<u64, InvalidSpec> {
    let reason = || format!("unknown mount propagation {word:?}");
    parse_propagation(word).ok_or_else(|| InvalidSpec::invalid("linux.rootfsPropagation", reason()))
}

/// Wraps the remainder of a spec in an engine request.
fn request(spec: Spec) -> CreateRequest {
    CreateRequest {
        id: "0".repeat(64),
        spec,
        rootfs: Rootfs {
            layers_dir: "/".into(),
            lower: Vec::new(),
        },
        layer: Layer::default(),
        user: String::new(),
        groups: Vec::new(),
        etc: EtcFiles::default(),
        files: Vec::new(),
        log: LogConfig::default(),
        seccomp: None,
        init: false,
        input: Input::Nothing,
        runtime: None,
        remap: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::MountKind;

    fn spec() -> Value {
        json!({
            "ociVersion": "1.0.2",
            "process": {"args": ["sh"], "cwd": "/", "user": {"uid": 0, "gid": 0}},
            "root": {"path": "rootfs"},
            "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}, {"type": "uts"}]}
        })
    }

    fn plan(spec: Value) -> Result<BundlePlan, InvalidSpec> {
        let spec = serde_json::from_value(spec).expect("a spec");
        BundlePlan::new("box", Path::new("/bundle"), spec)
    }

    fn refusal(path: &str, value: Value) -> String {
        let mut spec = spec();
        *spec.pointer_mut(path).expect("an object") = value;
        plan(spec).expect_err("refused").to_string()
    }

    #[test]
    fn relative_paths_in_an_oci_spec_are_resolved_from_the_bundle_directory() {
        let mut spec = spec();
        spec["mounts"] = json!([
            {"destination": "/a", "source": "data", "options": ["bind"]},
            {"destination": "b", "source": "/srv", "type": "bind", "options": []},
            {"destination": "/c", "source": "overlay", "type": "overlay", "options": ["lowerdir=/x:/y"]},
        ]);
        let plan = plan(spec).expect("valid");
        assert_eq!(plan.root, Path::new("/bundle/rootfs"));
        assert_eq!(plan.container.mounts[1].target, "/b");
        let sources = plan.container.mounts.iter().map(|mount| match &mount.kind {
            MountKind::Bind { source, .. } => source.display().to_string(),
            MountKind::Filesystem { kind, data, .. } => format!("{kind} {data}"),
            other => panic!("{other:?}"),
        });
        let expected = ["/bundle/data", "/srv", "overlay lowerdir=/x:/y"];
        assert_eq!(sources.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_oci_bundle_cannot_change_the_hostname_or_sysctls_of_the_host() {
        let mut joined = spec();
        joined["linux"]["namespaces"] = json!([
            {"type": "mount"},
            {"type": "network", "path": "/run/netns/x"},
            {"type": "uts", "path": "/proc/1/ns/uts"},
        ]);
        joined["linux"]["sysctl"] = json!({"net.ipv4.ping_group_range": "0 0"});
        joined["hostname"] = json!("pod");
        let made = plan(joined.clone()).expect("valid").container;
        assert_eq!(made.hostname.as_deref(), Some("pod"));
        assert_eq!(made.sysctls.len(), 1);
        joined["linux"]["namespaces"] = json!([{"type": "mount"}]);
        let text = plan(joined.clone()).expect_err("refused").to_string();
        assert!(
            text.starts_with("hostname: cannot be set without a UTS namespace"),
            "{text}"
        );
        joined["hostname"] = json!("");
        let text = plan(joined).expect_err("refused").to_string();
        assert!(text.contains("net.ipv4.ping_group_range"), "{text}");
    }

    #[test]
    fn default_devices_are_always_allowed() {
        let mut spec = spec();
        spec["linux"]["resources"] = json!({"devices": [{"allow": false, "access": "rwm"}]});
        let rules = plan(spec).expect("valid").container.device_rules;
        assert!(!rules[0].allow && !rules[1].allow);
        let null = |rule: &&crate::plan::DeviceRule| (rule.major, rule.minor) == (Some(1), Some(3));
        assert!(rules[2..].iter().find(null).is_some_and(|rule| rule.allow));
    }

    #[test]
    fn user_namespaces_require_id_mappings() {
        let range = json!([{"containerID": 0, "hostID": 100_000, "size": 1000}]);
        let mut mapped = spec();
        mapped["linux"]["uidMappings"] = range.clone();
        mapped["linux"]["gidMappings"] = range;
        let text = plan(mapped.clone()).expect_err("refused").to_string();
        assert!(text.contains("need a new user namespace"), "{text}");
        mapped["linux"]["namespaces"] = json!([{"type": "mount"}, {"type": "user"}]);
        let mappings = plan(mapped.clone()).expect("valid").mappings.expect("some");
        assert_eq!(mappings.host_uid(33), Some(100_033));
        assert_eq!(mappings.host_uid(1000), None);
        assert_eq!(Mappings::lines(&mappings.gids), "0 100000 1000\n");
        mapped["linux"]["gidMappings"] = json!([]);
        let text = plan(mapped).expect_err("refused").to_string();
        assert_eq!(text, "linux.gidMappings: required for a user namespace");
    }

    #[test]
    fn the_error_for_an_unsupported_oci_spec_identifies_the_setting() {
        assert!(refusal("/ociVersion", json!("2.0.0")).starts_with("ociVersion: "));
        assert_eq!(refusal("/root", json!(null)), "root: is missing");
        assert_eq!(refusal("/process", json!(null)), "process: is missing");
        let mut linux = spec()["linux"].clone();
        linux["rootfsPropagation"] = json!("sideways");
        assert!(refusal("/linux", linux.clone()).contains("\"sideways\""));
        linux["rootfsPropagation"] = json!("");
        linux["personality"] = json!({"domain": "LINUX32"});
        let text = refusal("/linux", linux);
        assert_eq!(text, "linux.personality is not supported");
        let twice = json!([{"type": "mount"}, {"type": "pid"}, {"type": "pid", "path": "/x"}]);
        let text = refusal("/linux/namespaces", twice);
        assert_eq!(text, "linux.namespaces: the pid namespace is listed twice");
        let mut process = spec()["process"].clone();
        process["selinuxLabel"] = json!("system_u:system_r:container_t:s0");
        let text = refusal("/process", process);
        assert_eq!(text, "process.selinuxLabel is not supported");
    }
}
