//! Decides whether a path's local changes are sent to files that a service can write to.

use shoal_types::project_files::{UPDATE_LABEL, Update};

use super::{
    decide::Kind,
    earlier::Earlier,
    guess::Guess,
    source::{Setting, Source},
};

/// The value of [`UPDATE_LABEL`] for a volume that has had no content to update yet. A volume
/// without that label was filled once, and no record tells its shipped files from the service's.
pub(crate) const LATER: &str = "later";

/// Returns the rule for the source's local content, or `None` if that updates nothing.
pub(crate) fn rule(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<Update> {
    let chosen = match source.setting {
        Some(Setting::Keep) => Some(Update::Keep),
        Some(Setting::Replace) => Some(Update::Replace),
        Some(Setting::Shared) => Some(Update::Stop),
        Some(_) => return None,
        None => None,
    };

    match kind {
        Kind::Shipped if source.is_writable() => chosen.or(Some(Update::Stop)),
        Kind::Data { volume, root, .. } if *root == source.id && source.local.has_content() => {
            let deployed = earlier.label_of(volume, UPDATE_LABEL);
            let is_data = source.guess() != Some(Guess::Files)
                || deployed
                    .and_then(|rule| Update::parse(rule))
                    .is_some_and(Update::is_data);
            match chosen {
                // The node would protect the data, but each deployment would restart its service.
                None if source.is_local_state
                    || (earlier.was_filled_once(volume) && source.is_edited != Some(true)) =>
                {
                    None
                }
                None if is_data => Some(Update::Data),
                Some(Update::Keep) if is_data => Some(Update::KeepData),
                _ => chosen.or(Some(Update::Stop)),
            }
        }
        _ => None,
    }
}
