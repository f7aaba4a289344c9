//! Marks a spec with the checks that its tasks' nodes must make.

use shoal_types::{
    Allow, Confined,
    image::repository_of,
    spec::{MountKind, ServiceSpec},
};

use super::rules::Confinement;

impl Confinement<'_> {
    /// Marks the volumes and images of `spec` for which the token has no exception.
    pub fn mark(self, spec: &mut ServiceSpec) {
        let mut mark = everything(self.stack, spec);
        mark.volumes
            .retain(|name| !self.allows(&Allow::Volume(name.clone())));
        mark.images
            .retain(|image| !self.allows(&Allow::Image(repository_of(image).to_owned())));
        spec.extensions.confined = Some(mark);
    }
}

/// Keeps the marks of `stored` on the volumes and images that an administrator's `spec` still uses. Otherwise scaling a service
/// would start the tasks that its nodes have rejected.
pub(crate) fn inherit_mark(stored: &ServiceSpec, spec: &mut ServiceSpec) {
    let (Some(old), None) = (&stored.extensions.confined, &spec.extensions.confined) else {
        return;
    };
    let mut mark = everything(&old.stack, spec);
    mark.volumes.retain(|name| old.volumes.contains(name));
    mark.images.retain(|image| old.images.contains(image));
    if !(mark.volumes.is_empty() && mark.images.is_empty()) {
        spec.extensions.confined = Some(mark);
    }
}

/// Returns a mark for all named volumes and all images of `spec`.
fn everything(stack: &str, spec: &ServiceSpec) -> Confined {
    let container = &spec.task.container;
    let mut mark = Confined {
        stack: stack.to_owned(),
        images: [container.image.clone()].into(),
        ..Confined::default()
    };
    for mount in &container.mounts {
        match &mount.kind {
            MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => {
                mark.volumes
                    .extend((!name.is_empty()).then(|| name.clone()));
            }
            MountKind::Image { image, .. } => {
                mark.images.insert(image.clone());
            }
            MountKind::Bind(_) | MountKind::Tmpfs(_) => {}
        }
    }
    mark
}
