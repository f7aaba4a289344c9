//! Adds devices to containers by name, as described by the Container Device Interface
//! (<https://github.com/cncf-tags/container-device-interface>).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use oci_spec::runtime::{Hook, LinuxDevice, LinuxDeviceBuilder, LinuxDeviceType, Process, Spec};
use serde::Deserialize;

use super::oci::{allow, device, linux, replace_mount};

/// The default directories of specifications, in increasing priority.
pub const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The device kind that `--gpus` selects.
pub const GPU: &str = "nvidia.com/gpu";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CdiError {
    /// Docker's message, up to the colon.
    #[error(
        "could not select device driver \"\" with capabilities: [[gpu]]: no file in /etc/cdi or /var/run/cdi describes \
         {GPU}; create one with `nvidia-ctk cdi generate`"
    )]
    NoGpu,
    #[error("CDI device injection failed: unresolvable CDI devices {0}")]
    Unknown(String),
    #[error("CDI device injection failed: {0} is not supported")]
    Unsupported(String),
    #[error("CDI device injection failed: {path}: {reason}")]
    File { path: String, reason: String },
    #[error("CDI device injection failed: device node {path}: {reason}")]
    Node { path: String, reason: String },
}

/// A CDI specification file.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Vendor {
    /// `vendor.com/class`.
    kind: String,
    #[serde(default)]
    devices: Vec<Device>,
    /// Applied once to each container that uses any of the devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<CdiMount>,
    hooks: Vec<CdiHook>,
    additional_gids: Vec<u32>,
    net_devices: Vec<serde_json::Value>,
    intel_rdt: Option<serde_json::Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    #[serde(rename = "type")]
    kind: Option<String>,
    major: Option<i64>,
    minor: Option<i64>,
    file_mode: Option<u32>,
    permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiMount {
    host_path: PathBuf,
    container_path: PathBuf,
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiHook {
    hook_name: String,
    path: PathBuf,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    timeout: Option<i64>,
}

/// Whether an argument of `--device` is a CDI name rather than a path.
pub fn is_name(word: &str) -> bool {
    let Some((kind, device)) = word.split_once('=') else {
        return false;
    };
    let is_word = |word: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        word.starts_with(|c: char| c.is_ascii_alphanumeric()) && word.chars().all(is_plain)
    };
    let is_device = |c: char| c.is_ascii_alphanumeric() || "._-:".contains(c);
    kind.split_once('/')
        .is_some_and(|(vendor, class)| is_word(vendor) && is_word(class))
        && !device.is_empty()
        && device.chars().all(is_device)
}

/// Returns the names of all devices in the readable specifications. Blocks.
pub fn device_names(directories: &[PathBuf]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for Vendor { kind, devices, .. } in read(directories).0.values() {
        names.extend(
            devices
                .iter()
                .map(|device| format!("{kind}={}", device.name)),
        );
    }
    names
}

/// Checks that all of these devices can be resolved.
pub(crate) fn check(names: &[String], directories: &[PathBuf]) -> Result<(), CdiError> {
    edits(names, directories).map(drop)
}

/// Adds these devices to a container's OCI spec.
pub(super) fn apply(
    oci: &mut Spec,
    groups: &mut Vec<String>,
    names: &[String],
    directories: &[PathBuf],
) -> Result<(), CdiError> {
    for edits in edits(names, directories)? {
        edits.apply(oci, groups)?;
    }
    Ok(())
}

/// Returns the edits for the devices, in order. A specification's common edits precede those of its devices.
fn edits(names: &[String], directories: &[impl AsRef<Path>]) -> Result<Vec<Edits>, CdiError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let (vendors, broken) = read(directories);
    let (mut all, mut common, mut unknown) = (Vec::new(), BTreeSet::new(), Vec::new());
    for name in names {
        let found = name.split_once('=').and_then(|(kind, device)| {
            // The last directory that has the device wins. Two definitions in one directory conflict.
            let mut having = vendors.iter().rev().filter_map(|(at, vendor)| {
                let device = vendor.devices.iter().find(|known| known.name == device)?;
                (vendor.kind == kind).then_some((at, vendor, device))
            });
            let first = having.next()?;
            let is_clear = having.next().is_none_or(|(at, ..)| at.0 != first.0.0);
            is_clear.then_some(first)
        });
        match found {
            Some((at, vendor, device)) => {
                if common.insert(at) {
                    all.push(vendor.container_edits.clone());
                }
                all.push(device.container_edits.clone());
            }
            None => unknown.push(name.as_str()),
        }
    }
    if unknown.is_empty() {
        return Ok(all);
    }
    // The device may be in a file that could not be read.
    if let Some((path, reason)) = broken.into_iter().next() {
        return Err(CdiError::File { path, reason });
    }
    let is_gpu = |name: &str| name.starts_with(GPU);
    if unknown.iter().copied().all(is_gpu) && !vendors.values().any(|vendor| vendor.kind == GPU) {
        return Err(CdiError::NoGpu);
    }
    Err(CdiError::Unknown(unknown.join(", ")))
}

/// The readable specifications by directory index and path, and the errors of the others.
type Files = (BTreeMap<(usize, PathBuf), Vendor>, Vec<(String, String)>);

fn read(directories: &[impl AsRef<Path>]) -> Files {
    let (mut vendors, mut broken) = (BTreeMap::new(), Vec::new());
    for (number, directory) in directories.iter().enumerate() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let kind = path.extension().and_then(|kind| kind.to_str());
            let Some(kind @ ("json" | "yaml" | "yml")) = kind else {
                continue;
            };
            match fs::read_to_string(&path).and_then(|text| parse(kind, &text)) {
                Ok(vendor) => drop(vendors.insert((number, path), vendor)),
                Err(error) => broken.push((path.display().to_string(), error.to_string())),
            }
        }
    }
    (vendors, broken)
}

fn parse(kind: &str, text: &str) -> io::Result<Vendor> {
    if kind == "json" {
        return shoal_go_json::from_slice(text.as_bytes()).map_err(io::Error::other);
    }
    // Go programs convert YAML to JSON first.
    let value =
        serde_saphyr::from_str(text).map_err(|error| io::Error::other(error.to_string()))?;
    // They also accept an unquoted number for a string, as in `name: 0`.
    shoal_go_json::from_value(value)
        .or_else(|error| serde_saphyr::from_str(text).map_err(|_| io::Error::other(error)))
}

impl Edits {
    fn apply(&self, oci: &mut Spec, groups: &mut Vec<String>) -> Result<(), CdiError> {
        if !self.net_devices.is_empty() || self.intel_rdt.is_some() {
            let text = "a device with netDevices or intelRdt";
            return Err(CdiError::Unsupported(text.to_owned()));
        }
        groups.extend(self.additional_gids.iter().map(ToString::to_string));
        if let Some(process) = oci.process_mut() {
            add_env(process, &self.env);
        }
        for node in &self.device_nodes {
            node.apply(oci)?;
        }
        for mount in &self.mounts {
            mount.apply(oci);
        }
        for hook in &self.hooks {
            let hooks = oci.hooks_mut().get_or_insert_default();
            let mut made = Hook::default();
            made.set_path(hook.path.clone())
                .set_args(Some(hook.args.clone()))
                .set_env(Some(hook.env.clone()))
                .set_timeout(hook.timeout);
            let list = match hook.hook_name.as_str() {
                "createContainer" => hooks.create_container_mut(),
                "createRuntime" => hooks.create_runtime_mut(),
                "startContainer" => hooks.start_container_mut(),
                "poststart" => hooks.poststart_mut(),
                "poststop" => hooks.poststop_mut(),
                other => {
                    return Err(CdiError::Unsupported(format!("a hook for {other:?}")));
                }
            };
            list.get_or_insert_default().push(made);
        }
        Ok(())
    }
}

fn add_env(process: &mut Process, more: &[String]) {
    let env = process.env_mut().get_or_insert_default();
    let name = |entry: &String| entry.split('=').next().unwrap_or_default().to_owned();
    env.retain(|known| !more.iter().any(|own| name(own) == name(known)));
    env.extend(more.iter().cloned());
}

impl CdiMount {
    fn apply(&self, oci: &mut Spec) {
        let is_bind = matches!(self.kind.as_str(), "" | "none" | "bind");
        let mut options = self.options.clone();
        if is_bind && !options.iter().any(|o| o == "bind" || o == "rbind") {
            options.push("rbind".to_owned());
        }
        let kind = if is_bind { "bind" } else { &self.kind };
        replace_mount(oci, &self.container_path, kind, &self.host_path, options);
    }
}

impl DeviceNode {
    /// Fields that the specification omits are taken from the host's device.
    fn apply(&self, oci: &mut Spec) -> Result<(), CdiError> {
        let on_host = self.host_path.as_ref().unwrap_or(&self.path);
        let failed = |reason: String| CdiError::Node {
            path: on_host.display().to_string(),
            reason,
        };
        let kind = match self.kind.as_deref() {
            Some("b") => Some(LinuxDeviceType::B),
            Some("c" | "u") => Some(LinuxDeviceType::C),
            Some("p") => Some(LinuxDeviceType::P),
            None | Some("") => None,
            Some(other) => {
                return Err(failed(format!(
                    "invalid device type {other:?}: expected b, c, u or p"
                )));
            }
        };
        let is_whole = kind.is_some() && self.major.is_some() && self.minor.is_some();
        let found = if is_whole {
            None
        } else {
            let found = device(on_host, &self.path).map_err(|error| failed(error.to_string()))?;
            Some(found.ok_or_else(|| failed("not a device node".to_owned()))?)
        };
        let found = found.as_ref();
        let kind = kind.or_else(|| found.map(LinuxDevice::typ));
        let kind = kind.unwrap_or(LinuxDeviceType::C);
        let major = self.major.or_else(|| found.map(LinuxDevice::major));
        let minor = self.minor.or_else(|| found.map(LinuxDevice::minor));
        let (major, minor) = (major.unwrap_or(0), minor.unwrap_or(0));
        let of_host = |get: fn(&LinuxDevice) -> Option<u32>| found.and_then(get);
        let mode = self.file_mode.or_else(|| of_host(LinuxDevice::file_mode));
        let node = LinuxDeviceBuilder::default()
            .path(self.path.clone())
            .typ(kind)
            .major(major)
            .minor(minor)
            .file_mode(mode.unwrap_or(0o666))
            .uid(self.uid.or_else(|| of_host(LinuxDevice::uid)).unwrap_or(0))
            .gid(self.gid.or_else(|| of_host(LinuxDevice::gid)).unwrap_or(0));
        let devices = linux(oci).devices_mut().get_or_insert_default();
        devices.retain(|known| *known.path() != self.path);
        devices.push(node.build().expect("every field is set"));
        if kind != LinuxDeviceType::P {
            let access = self.permissions.as_deref().unwrap_or("rwm");
            allow(oci, kind, Some(major), Some(minor), access);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_go_reads_them() {
        let json =
            r#"{"Kind": "a.b/c", "devices": [{"NAME": "0", "containerEdits": {"env": null}}]}"#;
        for (kind, text) in [
            ("json", json),
            ("yaml", json),
            ("yaml", "kind: a.b/c\ndevices:\n- name: 0\n"),
        ] {
            let vendor = parse(kind, text).unwrap();
            assert_eq!((&*vendor.kind, &*vendor.devices[0].name), ("a.b/c", "0"));
        }
        let error = parse("json", r#"{"devices": [{"name": []}]}"#).unwrap_err();
        assert!(error.to_string().contains("devices[0].name"), "{error}");
    }

    const CAMERA: &str = r#"
cdiVersion: "0.6.0"
kind: example.com/camera
containerEdits:
  env: [CAMERAS=yes]
devices:
  - name: front
    containerEdits:
      deviceNodes:
        - {path: /dev/camera0, hostPath: /dev/null, permissions: r}
      mounts:
        - {hostPath: /etc, containerPath: /usr/share/camera, options: [ro, nosuid]}
      hooks:
        - {hookName: createContainer, path: /bin/true, args: ["true", "now"]}
      additionalGids: [44]
  - name: back
    containerEdits:
      deviceNodes:
        - {path: /dev/camera1, type: c, major: 81, minor: 1, fileMode: 432}
"#;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_device_brings_what_its_vendor_says() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("camera.yaml"), CAMERA).unwrap();
        let wanted = names(&["example.com/camera=front", "example.com/camera=back"]);
        let edits = edits(&wanted, &[directory.path()]).unwrap();
        // The common edits appear once.
        assert_eq!(edits.len(), 3);
        let mut oci = shoal_runtime::default_spec();
        let mut groups = Vec::new();
        for edits in edits {
            edits.apply(&mut oci, &mut groups).unwrap();
        }
        let process = oci.process().clone().unwrap();
        let env = process.env().clone().unwrap();
        assert!(env.contains(&"CAMERAS=yes".to_owned()), "{env:?}");
        assert_eq!(groups, ["44"]);
        let linux = oci.linux().clone().unwrap();
        let devices = linux.devices().clone().unwrap();
        let numbers: Vec<_> = devices.iter().map(|d| (d.major(), d.minor())).collect();
        assert_eq!(numbers, [(1, 3), (81, 1)]);
        assert_eq!(devices[1].file_mode(), Some(0o660));
        let rules = linux
            .resources()
            .clone()
            .unwrap()
            .devices()
            .clone()
            .unwrap();
        let null = rules.iter().rev().find(|rule| rule.major() == Some(1));
        assert_eq!(null.unwrap().access().as_deref(), Some("r"));
        let mounts = oci.mounts().clone().unwrap();
        let mount = mounts.last().unwrap();
        assert_eq!(mount.options().clone().unwrap(), ["ro", "nosuid", "rbind"]);
        let hooks = oci.hooks().clone().unwrap();
        assert_eq!(hooks.create_container().as_ref().map(Vec::len), Some(1));
    }

    #[test]
    fn the_later_directory_counts_and_what_is_unclear_is_refused() {
        let (etc, run) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let both = [etc.path(), run.path()];
        let file = |value: &str| {
            format!(
                r#"{{"cdiVersion": "0.5.0", "kind": "a.b/c", "devices":
                   [{{"name": "0", "containerEdits": {{"env": ["A={value}"]}}}}]}}"#
            )
        };
        let wanted = names(&["a.b/c=0"]);
        let refused = |names: &[String]| edits(names, &both).unwrap_err().to_string();
        assert!(refused(&wanted).contains("unresolvable CDI devices a.b/c=0"));
        fs::write(etc.path().join("c.json"), file("etc")).unwrap();
        fs::write(run.path().join("c.json"), file("run")).unwrap();
        assert_eq!(edits(&wanted, &both).unwrap()[1].env, ["A=run"]);
        fs::write(run.path().join("d.json"), file("other")).unwrap();
        assert!(refused(&wanted).contains("unresolvable"));
        assert!(
            refused(&names(&["nvidia.com/gpu=all"])).contains("could not select device driver")
        );
        fs::write(run.path().join("e.json"), "{").unwrap();
        assert!(refused(&wanted).contains("e.json: invalid JSON: EOF"));
    }

    #[test]
    fn names_are_told_from_paths() {
        for name in ["nvidia.com/gpu=all", "a/b=0:1", "vendor.com/net-class=x_1"] {
            assert!(is_name(name), "{name}");
        }
        for path in [
            "/dev/sda",
            "/dev/a=b:/dev/c",
            "a=b",
            "a/b=",
            "/b=c",
            "a/b/c=d",
            "a/b=c/d",
        ] {
            assert!(!is_name(path), "{path}");
        }
    }
}
