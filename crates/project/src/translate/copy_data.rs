//! Keeps `x-copy-data` in the services' labels, so that a copy needs no files.

use std::mem::take;

use shoal_compose::Loaded;
use shoal_types::spec::check_stack_name;

use super::rehearse::{MountedPaths, empty_source, store_label};
use crate::model::{internals::COPY_DATA_LABEL, stack::Stack};

pub(crate) const KEY: &str = "x-copy-data";

pub(crate) fn store(loaded: &mut Loaded, stack: &Stack<'_>, mounted: &MountedPaths) {
    let Some(mut settings) = loaded.project.copy_data.settings.clone() else {
        return;
    };

    // Production may share its file with staging.
    settings.from.retain(|name| name != stack.0);
    if settings.from.is_empty() {
        return;
    }
    for name in settings
        .from
        .iter()
        .filter(|name| check_stack_name(name).is_err())
    {
        let problem = format!("has {name:?}: use the name of a project");
        loaded.report.problem(&[KEY, "from"], problem);
    }

    for step in &settings.steps {
        if !loaded.project.services.0.contains_key(&step.service) {
            let problem = format!(
                "has the service {:?}, which is not deployed: use one of this project's services",
                step.service
            );
            loaded.report.problem(&[KEY, "steps"], problem);
        }
    }
    for entry in take(&mut settings.keep) {
        match empty_source(&entry, loaded, stack, mounted) {
            Ok(source) => settings.keep.extend(source),
            Err(fix) => loaded
                .report
                .problem(&[KEY, "keep"], format!("has {entry:?}: {fix}")),
        }
    }

    store_label(
        loaded,
        KEY,
        COPY_DATA_LABEL,
        &serde_json::json!(settings).to_string(),
    );
}
