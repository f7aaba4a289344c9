//! Finds the images that the state refers to, without reading every service and config.

use std::{iter, sync::Arc};

use shoal_types::{
    Id,
    image::KEEP_LABEL,
    object::{Service, kind},
    spec::TaskSpec,
};

use super::State;

impl State {
    /// Returns each image that a service's current or previous spec names, once.
    pub fn service_images(&self) -> impl Iterator<Item = &str> {
        self.image_uses.iter().map(|(image, _)| image.as_str())
    }

    /// Returns the services with an image that nodes must copy or report, by id: a cluster image, a private image or the
    /// image of a project's files. Their previous specs count too.
    pub fn services_with_tracked_images(&self) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.image_trackers.iter();
        ids.filter_map(|(id, ())| self.services.get(id))
    }

    /// Returns the images that configs list in their [`KEEP_LABEL`].
    pub fn images_kept_by_configs(&self) -> impl Iterator<Item = &str> {
        self.image_lists
            .iter()
            .filter_map(|(id, ())| self.get(Id::<kind::Config>::from(*id)))
            .filter_map(|config| config.labels.get(KEEP_LABEL))
            .flat_map(|list| list.split_whitespace())
    }

    /// Updates the number of specs that name each image.
    pub(super) fn count_image_uses(&mut self, before: Option<&Service>, after: Option<&Service>) {
        if images_of(before).eq(images_of(after)) {
            return;
        }

        for image in images_of(after) {
            let uses = self.image_uses.get(image).map_or(1, |uses| uses + 1);
            self.image_uses.insert(image.clone(), uses);
        }
        for image in images_of(before) {
            match self.image_uses.get(image).copied() {
                Some(uses @ 2..) => self.image_uses.insert(image.clone(), uses - 1),
                _ => self.image_uses.remove(image),
            };
        }
    }
}

/// Returns whether [`State::services_with_tracked_images`] includes the service.
pub(super) fn has_tracked_image(service: &Service) -> bool {
    specs_of(service).any(|spec| {
        spec.cluster_image().is_some()
            || spec.private_image().is_some()
            || spec.file_images().next().is_some()
    })
}

fn images_of(service: Option<&Service>) -> impl Iterator<Item = &String> {
    let specs = service.into_iter().flat_map(specs_of);
    specs.map(|spec| &spec.container.image)
}

/// Returns the current and the previous task spec of a service.
pub fn specs_of(service: &Service) -> impl Iterator<Item = &TaskSpec> {
    let previous = service.previous.iter().map(|previous| &*previous.spec.task);
    iter::once(&*service.spec.task).chain(previous)
}
