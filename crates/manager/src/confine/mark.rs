//! Marks a spec with the checks that its tasks' nodes must make, and limits the credentials that it inherits.

use shoal_image_name::reference::Reference;
use shoal_raft_store::State;
use shoal_types::{
    Allow, Confined,
    image::repository_of,
    object::Service,
    spec::{MountKind, ServiceSpec, stack_of},
};

use super::rules::Confinement;

impl Confinement<'_> {
    /// Marks the volumes and images of `spec` for which the token has no exception. `stored` is the spec that it replaces.
    pub fn mark(self, stored: Option<&ServiceSpec>, spec: &mut ServiceSpec) {
        let mut mark = everything(self.stack, spec);
        // An image that an administrator gave to the service stays usable, even if no registry has it.
        if let Some(stored) = stored {
            let given = everything(self.stack, stored).images;
            let marked = stored.extensions.confined.as_ref();
            mark.images.retain(|image| {
                !given.contains(image) || marked.is_some_and(|old| old.images.contains(image))
            });
        }
        mark.volumes
            .retain(|name| !self.allows(&Allow::Volume(name.clone())));
        // The name of a cluster image is arbitrary, so an exception for that name does not cover it. Nodes do not check it.
        let built = spec
            .task
            .cluster_image()
            .map(|_| &spec.task.container.image);
        mark.images.retain(|image| {
            built == Some(image) || !self.allows(&Allow::Image(repository_of(image).to_owned()))
        });
        spec.extensions.confined = Some(mark);
        spec.extensions.keeps_protection = spec.extensions.protects_volumes;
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
    // Clients rewrite `web` as `web:latest` in every update.
    let marked: Vec<String> = old.images.iter().map(|image| normalized(image)).collect();
    mark.images
        .retain(|image| marked.contains(&normalized(image)));
    if !(mark.volumes.is_empty() && mark.images.is_empty()) {
        spec.extensions.confined = Some(mark);
    }
}

/// Marks the volumes and images that an administrator's rollback adds to `stored`, if `recorded` says that a token chose them.
/// Returns whether there is such an image.
pub fn mark_restored(
    recorded: &Confined,
    stored: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
) -> bool {
    let present = stored.map_or_else(Confined::default, |stored| everything("", stored));
    let mut mark = everything(&recorded.stack, spec);
    mark.volumes
        .retain(|name| recorded.volumes.contains(name) && !present.volumes.contains(name));
    mark.images
        .retain(|image| recorded.images.contains(image) && !present.images.contains(image));
    let adds_image = !mark.images.is_empty();
    if mark.volumes.is_empty() && !adds_image {
        return false;
    }
    if let Some(stored) = stored {
        inherit_mark(stored, spec);
    }
    if let Some(inherited) = spec.extensions.confined.take() {
        mark.volumes.extend(inherited.volumes);
        mark.images.extend(inherited.images);
    }
    spec.extensions.confined = Some(mark);
    adds_image
}

/// Removes the registry credentials that a token's `spec` has inherited from `stored`, if it names another repository. The token
/// could otherwise pull any image with them, or have them sent to its own registry.
pub fn limit_stored_credentials(stored: &Service, spec: &mut ServiceSpec) {
    let wanted = everything("", spec).images;
    let previous = stored.previous.as_ref().map(|previous| &*previous.spec);
    let is_covered = previous.into_iter().chain([&stored.spec]).any(|source| {
        let known = everything("", source).images;
        let is_known = |image: &String| {
            known
                .iter()
                .any(|other| repository_of(other) == repository_of(image))
        };
        source.task.container.registry_auth == spec.task.container.registry_auth
            && wanted.iter().all(is_known)
    });
    if !is_covered {
        spec.task.container.registry_auth = None;
    }
}

/// Gives the job of a `pre_start` step the marks of its service, and that service's registry
/// credentials unless it has its own. An unattended deployment has none to send.
pub fn inherit_from_service(state: &State, job: &mut ServiceSpec, is_admin: bool) {
    let service = job
        .pre_start_of()
        .and_then(|name| state.service_named(name));
    let Some(service) =
        service.filter(|service| stack_of(&service.spec.labels) == stack_of(&job.labels))
    else {
        return;
    };
    inherit_mark(&service.spec, job);

    let registry = |spec: &ServiceSpec| {
        Some(
            Reference::parse(&spec.task.container.image)
                .ok()?
                .domain()
                .to_owned(),
        )
    };
    if job.task.container.registry_auth.is_none() && registry(job) == registry(&service.spec) {
        job.task
            .container
            .registry_auth
            .clone_from(&service.spec.task.container.registry_auth);
        if !is_admin {
            limit_stored_credentials(service, job);
        }
    }
}

fn normalized(image: &str) -> String {
    match Reference::parse(image) {
        Ok(reference) => reference.with_default_tag().familiar(),
        Err(_) => image.to_owned(),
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
