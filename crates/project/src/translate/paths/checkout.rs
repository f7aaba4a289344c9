//! The paths that cannot be deployed from the cluster's temporary checkout.

use shoal_types::project_files::IMAGE_LABEL;

use super::{
    decide::{KEY, Kind},
    earlier::Earlier,
    guess::Local,
    source::{Setting, Source},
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
        Kind::Bind(node) if source.setting != Some(Setting::Node) && source.local.has_content() => Some(format!(
            "is mounted from {} on the node, which gets no commits. To send the repository's files, which restarts the service once, set the top-level key {KEY}: {{{path}: files}}. Files that only the node has then stay behind, so if the service writes there, use the value node, which keeps the mount",
            node.path
        )),
        Kind::Shipped if source.local == Local::Missing && !may_be_missing => Some(
            "is not in the repository, and would be empty: commit it, create it in a build, or store it as a secret with shoal project env set".to_owned(),
        ),
        _ => None,
    }
}
