//! The ID of a run: `RANDOM[_FINGERPRINT][.STACK.project|.STACK.part][-requested]`.
//!
//! Each backup has it as a tag, so the list of a repository shows which backups belong together.

const REQUESTED: &str = "-requested";
/// Follows the ID in the tag of a restore point that lacks a volume.
pub(super) const INCOMPLETE: &str = "-incomplete";

/// What a run saves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope<'a> {
    /// The cluster, or volumes of one node that belong to no project.
    Single,
    /// Some volumes of this project.
    Part(&'a str),
    /// A restore point of this project.
    Project(&'a str),
}

pub(super) fn new(random: u64, scope: Scope<'_>, is_requested: bool) -> String {
    let suffix = if is_requested { REQUESTED } else { "" };
    match scope {
        Scope::Single => format!("{random:016x}{suffix}"),
        Scope::Part(stack) => format!("{random:016x}.{stack}.part{suffix}"),
        Scope::Project(stack) => format!("{random:016x}.{stack}.project{suffix}"),
    }
}

/// Returns the ID in the tag of a backup or of a restore point.
pub(super) fn of_tag(tag: &str) -> &str {
    tag.trim_end_matches(INCOMPLETE)
}

/// Returns whether the restore point with this tag has all of its volumes.
pub fn is_complete(tag: &str) -> bool {
    !tag.ends_with(INCOMPLETE)
}

pub(super) fn is_requested(tag: &str) -> bool {
    of_tag(tag).ends_with(REQUESTED)
}

pub(super) fn scope(tag: &str) -> Scope<'_> {
    let rest = of_tag(tag).trim_end_matches(REQUESTED).split_once('.');
    match rest.and_then(|(_, rest)| rest.rsplit_once('.')) {
        Some((stack, "project")) => Scope::Project(stack),
        Some((stack, "part")) => Scope::Part(stack),
        _ => Scope::Single,
    }
}

/// Returns the ID of a project's run after its capture. `fingerprint` describes the project then.
pub(super) fn captured(id: &str, fingerprint: u64) -> String {
    id.replacen('.', &format!("_{fingerprint:x}."), 1)
}

pub(super) fn fingerprint(id: &str) -> Option<u64> {
    let (_, digits) = id.split_once('.')?.0.split_once('_')?;
    u64::from_str_radix(digits, 16).ok()
}
