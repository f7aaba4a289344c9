//! Tells the cluster which bind mounts are the project's data directories, which it then saves.

use std::path::PathBuf;

use shoal_compose::Loaded;
use shoal_types::host_path::{DATA_PATHS_LABEL, data_paths};

use super::{
    decide::Kind,
    earlier::Earlier,
    guess::Guess,
    source::{Setting, Source},
};

/// Adds the source to the label of its writers. Source code and configuration are left out, because
/// a restore would roll back the user's checkout.
pub(crate) fn label(loaded: &mut Loaded, source: &Source, kind: &Kind, earlier: &Earlier) {
    let Kind::Bind(node) = kind else { return };
    let path = PathBuf::from(&node.path);

    // The guess depends on the files, which the service changes and another machine lacks.
    let was_data = earlier
        .services
        .iter()
        .any(|spec| data_paths(&spec.labels).contains(&path));
    let is_data = !source.is_file()
        && source.setting != Some(Setting::Node)
        && source
            .guess()
            .map_or(source.is_local_state, |guess| guess == Guess::Data);
    let is_visible = earlier.local_node.is_some() && node.path == source.absolute;
    if !(was_data || (is_data && is_visible)) {
        return;
    }

    for used in source.uses.iter().filter(|used| !used.read_only) {
        if let Some(service) = loaded.project.services.0.get_mut(&used.key) {
            let labels = &mut service.deploy.labels;
            let mut paths = data_paths(labels);
            paths.push(path.clone());
            paths.dedup();
            labels.insert(
                DATA_PATHS_LABEL.to_owned(),
                serde_json::json!(paths).to_string(),
            );
        }
    }
}
