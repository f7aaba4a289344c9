//! Rejects the fields of a spec that the runtime does not implement.

use oci_spec::runtime::{Linux, LinuxPersonalityDomain, Spec};

use super::error::InvalidSpec;

/// Rejects top-level fields other than `process`, `mounts`, `hostname`, `root` and `linux`. Annotations have no effect.
pub(super) fn refuse_top_level(spec: &Spec) -> Result<(), InvalidSpec> {
    let present = [
        ("solaris", spec.solaris().is_some()),
        ("windows", spec.windows().is_some()),
        ("vm", spec.vm().is_some()),
        ("zos", spec.zos().is_some()),
    ];
    refuse_first(&present)
}

pub(super) fn refuse_linux(linux: &Linux) -> Result<(), InvalidSpec> {
    refuse_first(&[
        ("linux.netDevices", has_items(linux.net_devices())),
        ("linux.uidMappings", has_items(linux.uid_mappings())),
        ("linux.gidMappings", has_items(linux.gid_mappings())),
        (
            "linux.rootfsPropagation",
            has_text(linux.rootfs_propagation()),
        ),
        ("linux.mountLabel", has_text(linux.mount_label())),
        ("linux.intelRdt", linux.intel_rdt().is_some()),
        ("linux.memoryPolicy", linux.memory_policy().is_some()),
        (
            "linux.personality",
            linux.personality().as_ref().is_some_and(|personality| {
                let has_flags = personality.flags().iter().flatten().next().is_some();
                has_flags || personality.domain() != LinuxPersonalityDomain::PerLinux
            }),
        ),
        ("linux.timeOffsets", has_items(linux.time_offsets())),
    ])
}

pub(super) fn refuse_first(fields: &[(&str, bool)]) -> Result<(), InvalidSpec> {
    match fields.iter().find(|(_, present)| *present) {
        Some((field, _)) => Err(InvalidSpec::unsupported(*field)),
        None => Ok(()),
    }
}

/// Whether an optional list or map is present and not empty.
fn has_items<'a, T>(field: &'a Option<T>) -> bool
where
    &'a T: IntoIterator,
{
    field.iter().flatten().next().is_some()
}

/// Whether an optional string is present and not empty.
pub(super) fn has_text(field: &Option<String>) -> bool {
    field.as_ref().is_some_and(|text| !text.is_empty())
}
