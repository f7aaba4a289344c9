//! Finds the services that would run another version of a tag than the user expects.

use std::collections::BTreeSet;

use shoal_types::image::tag_of;

use crate::model::{
    desired::Desired,
    hazard::{Hazard, Kind},
};

/// Returns a hazard for each of the `services` that keeps its digest, because its lookup has failed.
pub(crate) fn unpulled(desired: &Desired, services: &BTreeSet<String>) -> Vec<Hazard> {
    let kept = desired
        .specs()
        .filter(|spec| services.contains(&spec.name) && spec.image().contains('@'));
    kept.map(|spec| {
        let (name, tag) = (&spec.name, tag_of(spec.image()));
        let text = format!("{name} would keep its old version despite its pull_policy, because the lookup of {tag} has failed. For a private image, log in again and pass --with-registry-auth");
        Hazard::new(Kind::Image, name, name, &text)
    }).collect()
}
