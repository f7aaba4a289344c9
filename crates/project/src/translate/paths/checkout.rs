//! The paths that cannot be deployed from the cluster's temporary checkout.

use shoal_types::project_files::IMAGE_LABEL;

use super::{
    decide::{KEY, Kind, can_ship},
    earlier::Earlier,
    guess::Local,
    source::{NodePath, Setting, Source},
};

/// Returns the end of a sentence about the source's path.
pub(crate) fn problem(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<String> {
    let path = &source.path;
    let was_empty = earlier
        .shipped(&source.id)
        .is_some_and(|labels| !labels.contains_key(IMAGE_LABEL));
    let may_be_missing = was_empty
        || source.setting == Some(Setting::Scratch)
        || earlier.written_copy(&source.id).is_some();

    match kind {
        Kind::Bind(node) if node.path == source.absolute => {
            Some("has no meaning on a node, because the checkout is temporary: write the node's absolute path".to_owned())
        }
        Kind::Bind(node) if source.setting != Some(Setting::Node) && source.local.has_content() && !earlier.unchanged_binds.contains(&source.absolute) => Some(format!(
            "is mounted from {} on the node, which gets no commits. To send the repository's files, which restarts the service once, set the top-level key {KEY}: {{{path}: files}}. Files that only the node has then stay behind, so if the service writes there, use the value node, which keeps the mount",
            node.path
        )),
        Kind::Shipped if source.local == Local::Missing && !may_be_missing => Some(
            "is not in the repository, and would be empty: commit it, create it in a build, or store it with shoal project follow --store PATH".to_owned(),
        ),
        _ => None,
    }
}

/// Returns a warning if a commit that changes this bind mount will need a setting.
pub(super) fn outlook(source: &Source, bind: &NodePath, earlier: &Earlier) -> Option<String> {
    (source.local.has_content() && !can_ship(source, bind, earlier)).then(|| format!("stays mounted from {} on the node. A commit that changes {} must also set {KEY} for it: files sends them, and node keeps the mount", bind.path, source.path))
}
