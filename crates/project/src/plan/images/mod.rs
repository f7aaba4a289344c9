//! Builds the desired services from the deployed ones, their recipe and new images.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::DataKind,
    wire::{ImageState, ImageStatus, Recipe, Service, ServiceSpec, Variable},
};
use shoal_compose::{rehearse, variables::find};
use shoal_types::{image::tag_of, unattended::Outcome};

use super::recipe::{self, Settings};
use crate::{
    error::{Error, Result},
    model::{
        desired::{Desired, DesiredService},
        existing::Existing,
        history::History,
        internals::REHEARSE_LABEL,
        pre_start, spec,
        stack::Stack,
        variables::bind::Layout,
    },
    text::printable,
    translate::variables,
};

pub struct Update<'a> {
    pub stack: &'a Stack<'a>,
    pub existing: &'a Existing,
    pub history: &'a History,
    pub recipe: &'a Recipe,
    pub stored: &'a [Variable],
    /// The new image of each service that changes.
    pub images: &'a BTreeMap<String, String>,
    pub is_admin: bool,
}

fn refusal(service: &str, reason: &str) -> Error {
    Error::NeedsFiles(format!(
        "cannot update the images without the project's files: {service} {reason}. Nothing was changed\nRun shoal deploy with the files first"
    ))
}

impl Update<'_> {
    pub fn desired(&self) -> Result<Desired> {
        self.check_finished()?;

        let mut desired = Desired::default();
        for (name, image) in self.images {
            desired.services.push(self.updated(name, image)?);
        }
        for old in self
            .existing
            .services
            .iter()
            .filter(|old| !self.images.contains_key(&old.spec.name))
        {
            // The update fails if it breaks a service that works now.
            if self.is_steady(old) {
                desired.services.push(self.unchanged(old));
            } else {
                desired.spared.insert(old.spec.name.clone());
            }
        }

        desired.services.sort_by_key(|new| {
            self.recorded()
                .iter()
                .position(|spec| spec.name == new.spec.name)
        });
        let names: BTreeSet<_> = desired.specs().map(|spec| spec.name.clone()).collect();
        for new in &mut desired.services {
            new.depends_on.retain(|on| names.contains(&on.service));
        }
        self.check_rehearsal(&desired)?;
        Ok(desired)
    }

    fn recorded(&self) -> &[ServiceSpec] {
        self.history
            .records
            .last()
            .map_or(&[], |record| &record.services)
    }

    fn is_one_shot(&self, spec: &ServiceSpec) -> bool {
        let mut entries = self.recipe.services.iter();
        spec::runs_once(spec)
            || entries.any(|(name, entry)| {
                (*name == spec.name && entry.is_one_shot) || entry.migrations.contains(&spec.name)
            })
    }

    fn is_steady(&self, old: &Service) -> bool {
        let status = old.service_status.as_ref();
        self.recipe.services.contains_key(&old.spec.name)
            && !self.is_one_shot(&old.spec)
            && status.is_some_and(|status| status.running_tasks >= status.desired_tasks.max(1))
    }

    /// A success would declare an unfinished deployment finished, so that must be this update.
    fn check_finished(&self) -> Result {
        let Some(lease) = &self.history.unfinished else {
            return Ok(());
        };

        for old in self
            .existing
            .services
            .iter()
            .filter(|old| !self.is_one_shot(&old.spec))
        {
            let name = &old.spec.name;
            let mut recorded = self
                .recorded()
                .iter()
                .find(|spec| spec.name == *name)
                .unwrap_or(&old.spec)
                .clone();
            if self.images.contains_key(name)
                && tag_of(recorded.image()) == tag_of(old.spec.image())
            {
                old.spec
                    .image()
                    .clone_into(&mut recorded.container_mut().image);
            }
            if lease.created.contains(&old.id)
                || recorded.task_template.container_spec != old.spec.task_template.container_spec
            {
                return Err(refusal(name, "has the changes of an unfinished deployment"));
            }
        }
        Ok(())
    }

    /// A token can label its own services, but must not choose the check that runs in another one.
    fn check_rehearsal(&self, desired: &Desired) -> Result {
        for label in desired
            .specs()
            .filter_map(|spec| spec.labels.get(REHEARSE_LABEL))
        {
            let settings: rehearse::Settings = serde_json::from_str(label).unwrap_or_default();
            let target = self.existing.service(&self.stack.scope(&settings.service));
            if let Some(old) =
                target.filter(|old| old.spec.labels.get(REHEARSE_LABEL) != Some(label))
            {
                return Err(refusal(
                    &old.spec.name,
                    "has another x-rehearse than the other services",
                ));
            }
        }
        Ok(())
    }

    fn unchanged(&self, old: &Service) -> DesiredService {
        let entry = self.recipe.services.get(&old.spec.name);
        DesiredService {
            spec: pre_start::as_sent(&old.spec, &self.existing.networks),
            depends_on: entry.map(recipe::dependencies).unwrap_or_default(),
            ..DesiredService::default()
        }
    }

    fn updated(&self, name: &str, image: &str) -> Result<DesiredService> {
        let old = self
            .existing
            .service(name)
            .filter(|old| tag_of(old.spec.image()) == tag_of(image));
        let old = old.ok_or_else(|| refusal(name, &format!("no longer uses {}", tag_of(image))))?;
        let entry = self.recipe.services.get(name);
        let Some((entry, Settings { mut steps, .. })) = entry.zip(entry.and_then(Settings::of))
        else {
            return Err(refusal(
                name,
                "was deployed without a record of its migrations and dependencies",
            ));
        };

        if entry.is_altered || !pre_start::are_deployed(&steps, &old.spec) {
            return Err(refusal(
                name,
                "has changed since its last successful deployment",
            ));
        }
        self.check_migrations(name, image, &entry.migrations)?;

        let deployed = self
            .recipe
            .services
            .values()
            .filter(|entry| !entry.is_untrusted)
            .map(|entry| &entry.image);
        let images: Vec<_> = self
            .images
            .values()
            .chain(deployed)
            .map(String::as_str)
            .collect();
        recipe::pin_steps(&mut steps, &images);
        // Nodes check a token's access to an image only if the token itself submits it.
        let has_other_image = steps
            .iter()
            .any(|step| !step.image.is_empty() && step.pinned.as_deref() != Some(image));
        if has_other_image && self.is_admin && self.recipe.is_confined {
            return Err(refusal(
                name,
                "has a pre_start image that a deploy token has chosen",
            ));
        }

        let mut new = self.unchanged(old);
        image.clone_into(&mut new.spec.container_mut().image);
        new.pre_start = steps;
        self.bind_variables(&mut new, old)?;
        Ok(new)
    }

    /// Fails if the new image of `name` would start without one of its `migrations`.
    fn check_migrations(&self, name: &str, image: &str, migrations: &[String]) -> Result {
        for migration in migrations
            .iter()
            .filter(|other| !self.images.contains_key(*other))
        {
            let entry = self.recipe.services.get(migration);
            let entry = entry
                .ok_or_else(|| refusal(name, &format!("needs {migration}, which was removed")))?;
            if tag_of(&entry.image) == tag_of(image) && entry.image != image {
                return Err(Error::NeedsFiles(format!(
                    "{name} needs {migration} to run with the new image, but that service is not updated. Nothing was changed\nSee why with: shoal project outdated"
                )));
            }
        }
        Ok(())
    }

    /// Returns the services that keep their image, each with a migration that gets a new one.
    pub(crate) fn left_out(&self) -> impl Iterator<Item = (&String, &String)> {
        let entries = self.recipe.services.iter();
        entries
            .flat_map(|(name, entry)| entry.migrations.iter().map(move |other| (name, other)))
            .filter(|(name, other)| {
                !self.images.contains_key(*name) && self.images.contains_key(*other)
            })
    }

    /// Fails if a new migration would run under an old version of a service that waits for it.
    pub(crate) fn check_dependents(&self, statuses: &[ImageStatus]) -> Result {
        for (name, migration) in self.left_out() {
            let Some(status) = statuses.iter().find(|status| status.service == *name) else {
                continue;
            };
            check_answers(std::slice::from_ref(status))
                .map_err(|error| error.with_outcome(Outcome::Transient))?;

            let image = &self.images[migration];
            let is_behind = match status.state {
                ImageState::Outdated => true,
                ImageState::Current => false,
                _ => tag_of(&status.image) == tag_of(image) && status.image != *image,
            };
            if is_behind {
                return Err(Error::NeedsFiles(format!(
                    "{migration} would run with a new image while {name}, which waits for it, keeps its old one. Nothing was changed\nName both after shoal deploy --update-images, or give both the label shoal.updates=false"
                )));
            }
        }
        Ok(())
    }

    /// `shoal project env set` updates neither steps nor one-shot services. They get the values
    /// that the running services have, which differ from the stored ones after `--stage`.
    fn bind_variables(&self, new: &mut DesiredService, old: &Service) -> Result {
        let specs = self.existing.services.iter().map(|service| &service.spec);
        let specs: Vec<_> = specs.filter(|spec| !pre_start::is_job(spec)).collect();
        let mut values = self.stored.to_vec();
        for variable in &mut values {
            let lasting = specs.iter().filter(|spec| !self.is_one_shot(spec));
            let mut files = lasting.flat_map(|spec| spec::files(spec, DataKind::Secret));
            if let Some(file) = files.find(|file| file.secret_name == variable.secret_name) {
                variable.id.clone_from(&file.secret_id);
            }
        }

        let layout = Layout::of(self.stack, &specs);
        let service = layout.short_name(&old.spec);
        if self.is_one_shot(&old.spec) && !values.is_empty() {
            let names = values.iter().map(|variable| variable.spec.name.as_str());
            let names = names.filter(|name| find(&values, service, name).is_some());
            layout.update(&mut new.spec, Some(&old.spec), &values, &names.collect())?;
        }
        variables::bind_steps(new, service, &values);
        Ok(())
    }
}

/// The new image of each service that changes.
pub type Images = BTreeMap<String, String>;

/// Fails if a registry has not answered.
pub fn check_answers(images: &[ImageStatus]) -> Result {
    let failed = images
        .iter()
        .filter(|image| image.state == ImageState::Error);
    let lines = failed.map(|image| {
        format!(
            "failed to look up {}: {}",
            tag_of(&image.image),
            image.error
        )
    });
    let lines: BTreeSet<_> = lines
        .map(|line| printable::one_line(&line).into_owned())
        .collect();
    if lines.is_empty() {
        return Ok(());
    }
    Err(Error::message(format!(
        "{}\nIf the registry needs a login, store it with: shoal deploy --with-registry-auth",
        Vec::from_iter(lines).join("\n")
    )))
}
