//! Pins the image of one service of a stack, and creates or updates the service.

use shoal_api_types::{
    client::Filters,
    wire::{Service, ServiceSpec},
};
use shoal_types::{image::digest_of, object::project::Hold};

use super::{context::Context, pin, retry::concurrently};
use crate::{
    error::{Error, Result, failed},
    model::{
        desired::Desired,
        existing::Existing,
        options::Options,
        order, reference,
        spec::{IMAGE, has_stopped, is_compose},
    },
};

#[derive(Clone, Copy)]
pub struct Submitter<'a> {
    pub cx: &'a Context,
    /// The value of `--resolve-image`.
    pub resolve_image: &'a str,
    pub with_registry_auth: bool,
}

impl<'a> Submitter<'a> {
    pub fn new(cx: &'a Context, options: &Options) -> Self {
        Self {
            cx,
            // As with `docker compose up`, a deployment upgrades a database only on request.
            resolve_image: if options.images.pull {
                "always"
            } else {
                "changed"
            },
            with_registry_auth: options.with_registry_auth,
        }
    }

    /// Like [`Self::submit`], for a spec that comes from the cluster. The service keeps its image,
    /// and the fields that this client does not know.
    pub(super) async fn rewrite(&self, old: &Service, spec: &ServiceSpec) -> Result {
        let (cx, name) = (self.cx, &spec.name);
        let auth = cx.credentials(spec, self.with_registry_auth)?;
        let mut service = cx.edit_service(&old.id).await?;
        if service.spec == *spec && auth.is_none() {
            return Ok(());
        }
        if service.version != old.version && service.spec != old.spec {
            return Err(Error::message(format!(
                "{name} has changed since the plan was made: run the command again"
            )));
        }

        service.spec.clone_from(spec);
        let update = cx.update_service(&service).flag("keepImage", true);
        let updated = update.registry_auth(auth.as_deref()).await;
        let warnings = updated.map_err(failed("update", "service", name))?.warnings;
        cx.notes(warnings.into_iter().flatten());
        Ok(())
    }

    pub(super) async fn create_held(&self, spec: &ServiceSpec, hold: &Hold) -> Result {
        let auth = self.cx.credentials(spec, self.with_registry_auth)?;
        let create = self.cx.create_service(spec, auth.as_deref());
        let created = create
            .query("hold", serde_json::json!(hold).to_string())
            .await;
        let warnings = created
            .map_err(failed("create", "service", &spec.name))?
            .warnings;
        self.cx.notes(warnings.into_iter().flatten());
        Ok(())
    }

    /// Pins the images of all services. Returns the notes for the user, each with whether its image
    /// has a digest now.
    pub async fn pin_all(
        &self,
        desired: &mut Desired,
        existing: &Existing,
    ) -> Result<Vec<(String, bool)>> {
        let pins = desired.services.iter_mut().map(async |service| {
            let spec = &mut service.spec;
            let note = self.pin(existing.service(&spec.name), spec).await?;
            Ok(note.map(|note| (note, spec.image().contains('@'))))
        });
        let notes = concurrently(pins).await.into_iter();
        notes.filter_map(Result::transpose).collect()
    }

    /// Pins the image of `spec`, which is about to replace the spec of `old`. Returns a note for the user.
    pub async fn pin(
        &self,
        old: Option<&Service>,
        spec: &mut ServiceSpec,
    ) -> Result<Option<String>> {
        let auth = self.cx.credentials(spec, self.with_registry_auth)?;
        let Some(service) = old else {
            let ask = self.resolve_image != "never";
            let note = pin::pin_image(self.cx, spec, ask, auth.as_deref()).await;
            // A failed lookup is not reported for a new service.
            return Ok(note.filter(|_| spec.image().contains('@')));
        };
        let (old, name) = (&service.spec, &service.spec.name);
        let is_same = old
            .labels
            .get(IMAGE)
            .is_some_and(|image| image == spec.image())
            // `service update --image` leaves the label as it was.
            && (!is_compose(spec) || runs(old, spec.image()));
        let is_stale =
            is_same && !spec.image().contains('@') && pin::is_rebuilt(self.cx, old.image()).await;
        // The last lookup may have lacked a login, and the tasks then wait for their next attempt.
        let is_unresolved = is_compose(old)
            && !old.image().contains('@')
            && !old.mode.is_job()
            && !has_stopped(service)
            && service
                .service_status
                .iter()
                .any(|own| own.running_tasks == 0 && own.desired_tasks > 0);
        let ask = match self.resolve_image {
            "always" => true,
            "changed" => !is_same || is_stale || is_unresolved,
            _ => is_stale,
        };
        if is_same && !ask {
            // Keep the digest from the last deployment, so that the tasks are not replaced.
            old.image().clone_into(&mut spec.container_mut().image);
        }
        // Without its platforms, an image that is not looked up again could run on any node.
        if is_same && let Some(placement) = &old.task_template.placement {
            let new = spec.task_template.placement.get_or_insert_default();
            new.platforms.clone_from(&placement.platforms);
        }
        spec.task_template.force_update = old.task_template.force_update;
        order::keep(old, spec);
        let mut warning = pin::pin_image(self.cx, spec, ask, auth.as_deref()).await;

        // Without a digest, each node would run whichever version it has under the tag.
        let loses_digest =
            is_same && !is_stale && old.image().contains('@') && !spec.image().contains('@');
        if loses_digest && is_compose(spec) && self.cx.caller.job().is_none() {
            let cause = pin::lookup_error(self.cx, spec.image(), auth.as_deref()).await;
            return Err(cause.wrap(
                format!(
                    "failed to look up {}, so nothing was deployed: ",
                    spec.image()
                ),
                "\nFor a private image, renew its login with shoal project login, or pass --with-registry-auth",
            ));
        }

        let image = spec.image();
        let forces = is_same && !image.contains('@') && self.was_rebuilt(&service.id, image).await;
        if is_stale || forces {
            let image = image.split('@').next().unwrap_or(image);
            warning = Some(format!(
                "The image {image} was rebuilt: replacing the tasks of {name}"
            ));
        }
        spec.task_template.force_update += u64::from(forces);
        Ok(warning)
    }

    /// Updates `old`, or creates the service.
    pub async fn submit(&self, old: Option<&Service>, spec: &ServiceSpec) -> Result {
        let name = &spec.name;
        let auth = self.cx.credentials(spec, self.with_registry_auth)?;
        let warnings = if let Some(old) = old {
            self.cx
                .line(format!("Updating service {name} (id: {})", old.id))?;
            let update = self.cx.replace_service(old, spec);
            let updated = update.registry_auth(auth.as_deref()).await;
            updated.map_err(failed("update", "service", name))?.warnings
        } else {
            self.cx.line(format!("Creating service {name}"))?;
            let create = self.cx.create_service(spec, auth.as_deref());
            let created = create.await;
            created.map_err(failed("create", "service", name))?.warnings
        };
        self.cx.notes(warnings.into_iter().flatten());
        Ok(())
    }

    /// With `--with-registry-auth`, sends the current credentials to services that need no update.
    pub(crate) async fn renew_credentials(&self, unchanged: &[&Service]) -> Result {
        if !self.with_registry_auth || unchanged.is_empty() {
            return Ok(());
        }

        let renewals = unchanged.iter().map(async |old| -> Result<bool> {
            let auth = self.cx.credentials(&old.spec, true)?.unwrap_or_default();
            let set = self.cx.set_registry_auth(old, &auth).await;
            let failure = failed(
                "renew the registry credentials of",
                "service",
                &old.spec.name,
            );
            Ok(set.map_err(failure)?.changed)
        });
        for (old, has_changed) in unchanged.iter().zip(concurrently(renewals).await) {
            if has_changed? {
                let name = &old.spec.name;
                self.cx
                    .line(format!("Renewed the registry credentials of {name}"))?;
            }
        }
        Ok(())
    }

    /// Whether a local container of the service uses an older image than `image` now refers to. This detects a change of an image
    /// that is not pinned.
    async fn was_rebuilt(&self, service: &str, image: &str) -> bool {
        let filters =
            Filters::default().with("label", format!("com.docker.swarm.service.id={service}"));
        let (Ok(image), Ok(running)) = tokio::join!(
            self.cx.image(image),
            self.cx.containers(false).filters(&filters),
        ) else {
            return false;
        };
        running
            .iter()
            .any(|container| container.image_id != image.id)
    }
}

/// Returns whether `spec` has the image `name`, at any digest if the name has none.
fn runs(spec: &ServiceSpec, name: &str) -> bool {
    if digest_of(name).is_some() {
        return digest_of(spec.image()) == digest_of(name);
    }
    let tag = |image| Some(reference::parse(image).ok()?.with_default_tag().tag_key());
    tag(spec.image().split('@').next().unwrap_or_default()) == tag(name)
}
