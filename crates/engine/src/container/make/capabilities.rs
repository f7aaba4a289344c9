//! Resolves the capabilities that users add and drop by name.

use std::collections::HashSet;

use oci_spec::runtime::Capability;

use super::error::SpecError;

pub(super) type Capabilities = HashSet<Capability>;

/// Applies `--cap-add` and `--cap-drop` to the `defaults` with Docker's precedence.
///
/// Adding `ALL` grants everything except the capabilities dropped by name. Otherwise an added capability wins over a drop.
pub(super) fn capability_set(
    defaults: &Capabilities,
    add: &[String],
    drop: &[String],
) -> Result<Capabilities, SpecError> {
    let is_all = |name: &String| name.eq_ignore_ascii_case("all");
    let named = |names: &[String]| -> Result<Capabilities, SpecError> {
        let names = names.iter().filter(|name| !is_all(name));
        names.map(|name| capability(name)).collect()
    };
    let (added, dropped) = (named(add)?, named(drop)?);
    Ok(if add.iter().any(is_all) {
        &all_capabilities().collect::<Capabilities>() - &dropped
    } else if drop.iter().any(is_all) {
        added
    } else {
        &(defaults - &dropped) | &added
    })
}

fn capability(name: &str) -> Result<Capability, SpecError> {
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
    all_capabilities()
        .find(|capability| capability.to_string() == short)
        .ok_or_else(|| SpecError::Capability {
            name: name.to_owned(),
        })
}

/// Whether a kernel capability mask contains the capability.
pub(super) fn is_in(capability: Capability, mask: u64) -> bool {
    let number = all_capabilities().position(|known| known == capability);
    number.is_some_and(|number| mask & (1 << number) != 0)
}

/// Returns this process's bounding set (`CapBnd` in proc(5)), or `None` if it cannot be read.
pub(crate) fn given() -> Option<u64> {
    static GIVEN: std::sync::OnceLock<Option<u64>> = std::sync::OnceLock::new();
    *GIVEN.get_or_init(|| {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("CapBnd:"))?;
        u64::from_str_radix(line.trim(), 16).ok()
    })
}

/// Every capability, at the index of its number (linux/capability.h).
pub(super) fn all_capabilities() -> impl Iterator<Item = Capability> {
    let names = shoal_types::spec::CAPABILITIES.split(' ');
    names.filter_map(|name| name.parse().ok())
}

pub(super) fn capability_mask(set: &Capabilities) -> u64 {
    let numbers = (0..).zip(all_capabilities());
    numbers
        .filter(|(_, c)| set.contains(c))
        .fold(0, |mask, (number, _)| mask | 1 << number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `runtime` cannot depend on `types`, so it has a table of its own.
    #[test]
    fn the_runtime_numbers_every_capability_alike() {
        let ours: Vec<_> = all_capabilities()
            .map(|known| format!("CAP_{known}"))
            .collect();
        assert_eq!(ours, shoal_runtime::capability_names());
    }
}
