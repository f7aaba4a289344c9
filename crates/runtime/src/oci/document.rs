//! Reads the JSON documents that callers pass to an OCI runtime.
//!
//! They are read as Go reads them. Some fields are plain strings in Go and enums here; their unknown or empty values are
//! removed first.

use oci_spec::runtime::{Capability, LinuxResources, Process, Spec};
use serde::Deserialize;
use serde_json::Value;
use shoal_go_json::{Document, ReadError, Schema};

const CAPABILITIES: Schema = Schema {
    fields: &[
        "ambient",
        "bounding",
        "effective",
        "inheritable",
        "permitted",
    ],
    nested: &[],
};
const PROCESS: Schema = Schema {
    fields: &[],
    nested: &[("capabilities", CAPABILITIES)],
};
const DEVICE_RULE: Schema = Schema {
    fields: &["type"],
    nested: &[],
};
const RESOURCES: Schema = Schema {
    fields: &[],
    nested: &[("devices", DEVICE_RULE)],
};
const SECCOMP: Schema = Schema {
    fields: &["defaultAction", "syscalls"],
    nested: &[],
};
const LINUX: Schema = Schema {
    fields: &[],
    nested: &[("resources", RESOURCES), ("seccomp", SECCOMP)],
};
const SPEC: Schema = Schema {
    fields: &[],
    nested: &[("process", PROCESS), ("linux", LINUX)],
};

/// Reads a `config.json`, and returns it with warnings for the caller's log.
pub(super) fn read_spec(text: &[u8]) -> Result<(Spec, Vec<String>), ReadError> {
    let mut spec = Document::parse(text)?.canonical(&SPEC);
    let warnings = spec.get_mut("process").map(remove_unknown_capabilities);
    if let Some(resources) = spec.pointer_mut("/linux/resources") {
        remove_empty_device_types(resources);
    }
    // As in runc, a section without an action and without rules means no filter.
    if let Some(seccomp) = spec.pointer_mut("/linux/seccomp")
        && seccomp.is_object()
        && (seccomp["defaultAction"].is_null() || seccomp["defaultAction"] == "")
        && seccomp["syscalls"].as_array().is_none_or(Vec::is_empty)
    {
        *seccomp = Value::Null;
    }
    Ok((
        shoal_go_json::from_value(spec)?,
        warnings.unwrap_or_default(),
    ))
}

/// Reads the process of an `exec`, and returns it with warnings for the caller's log.
pub fn read_process(text: &[u8]) -> Result<(Process, Vec<String>), ReadError> {
    let mut process = Document::parse(text)?.canonical(&PROCESS);
    let warnings = remove_unknown_capabilities(&mut process);
    Ok((shoal_go_json::from_value(process)?, warnings))
}

/// Reads the resources of an `update`.
pub fn read_resources(text: &[u8]) -> Result<LinuxResources, ReadError> {
    let mut resources = Document::parse(text)?.canonical(&RESOURCES);
    remove_empty_device_types(&mut resources);
    shoal_go_json::from_value(resources)
}

/// The specification asks for a warning instead of an error.
fn remove_unknown_capabilities(process: &mut Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for set in CAPABILITIES.fields {
        let names = process.pointer_mut(&format!("/capabilities/{set}"));
        let Some(names) = names.and_then(Value::as_array_mut) else {
            continue;
        };
        names.retain(|name| {
            let is_unknown = name.is_string() && Capability::deserialize(name).is_err();
            if is_unknown {
                warnings.push(format!("ignoring unknown capability {name}"));
            }
            !is_unknown
        });
    }
    warnings.sort();
    warnings.dedup();
    warnings
}

/// An empty type means all devices, like an absent one.
fn remove_empty_device_types(resources: &mut Value) {
    let rules = resources.get_mut("devices").and_then(Value::as_array_mut);
    for rule in rules.into_iter().flatten() {
        if let Some(kind) = rule
            .get_mut("type")
            .filter(|kind| kind.as_str() == Some(""))
        {
            *kind = Value::Null;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oci_spec_parser_accepts_nonstandard_json_that_runc_also_accepts() {
        let text = br#"{
            "OCIVersion": "1.0.2", "mounts": null,
            "Process": {"ARGS": ["sh"], "User": {"UID": 5, "additionalGids": null},
                "Capabilities": {"Bounding": ["CAP_KILL", "CAP_FUTURE"], "ambient": ["CAP_FUTURE"]}},
            "linux": {"Seccomp": {}, "resources": {"devices": [{"allow": false, "Type": ""}]}}}"#;
        let (spec, warnings) = read_spec(text).unwrap();
        assert_eq!(warnings, [r#"ignoring unknown capability "CAP_FUTURE""#]);
        let process = spec.process().as_ref().unwrap();
        assert_eq!(
            (spec.version().as_str(), process.user().uid()),
            ("1.0.2", 5)
        );
        let capabilities = process.capabilities().as_ref().unwrap();
        assert_eq!(*capabilities.bounding(), Some([Capability::Kill].into()));
        assert_eq!(*capabilities.effective(), None);
        assert!(spec.linux().as_ref().unwrap().seccomp().is_none());
    }

    #[test]
    fn parsing_an_invalid_oci_spec_reports_which_field_is_wrong() {
        let spec = read_spec(br#"{"linux": {"seccomp": {"syscalls": [{"names": ["read"]}]}}}"#);
        assert!(spec.unwrap_err().to_string().contains("linux.seccomp"));
        let process = read_process(br#"{"rlimits": [{"type": "RLIMIT_CPU", "soft": "1"}]}"#);
        assert!(process.unwrap_err().to_string().contains("rlimits[0].soft"));
        let resources = read_resources(br#"{"memory": {"limit": true}}"#);
        assert!(resources.unwrap_err().to_string().contains("memory.limit"));
    }
}
