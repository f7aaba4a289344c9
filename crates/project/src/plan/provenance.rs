//! Keeps a service's tasks when a person and the cluster take turns in deploying the same sources.
//!
//! The two have separate build caches, and their checkouts have other owners and modes. So equal
//! sources give other image IDs. A label records the sources of each of a service's IDs.

use std::{cell::LazyCell, collections::BTreeMap};

use shoal_api_types::{
    client::DataKind,
    wire::{Mount, ServiceSpec},
};
use shoal_types::{
    project_files::{IMAGE_LABEL, MODES_LABEL, TIMELESS_LABEL},
    unattended::{CHECKOUT_LABEL, SOURCES_LABEL},
};

use crate::{
    error::{Error, Result},
    model::{
        changes,
        desired::{Desired, DesiredService},
        existing::Existing,
        hazard::{Hazard, Kind},
        history::History,
        options::ImageOptions,
        sources::Sources,
        spec::{IMAGE, is_shipped, mounts},
        step::Submission,
    },
    translate::{file_modes, ignored},
};

type Lazy = LazyCell<Sources, Box<dyn FnOnce() -> Sources>>;

/// The sources of this deployment's builds and uploads, by ID. They are read only if needed.
#[derive(Default)]
pub struct Provenance(BTreeMap<String, Lazy>);

impl Provenance {
    pub fn add(&mut self, id: String, read: impl FnOnce() -> Sources + 'static) {
        self.0.insert(id, LazyCell::new(Box::new(read)));
    }

    fn of(&self, id: &str) -> Option<&Sources> {
        self.0.get(id).map(LazyCell::force)
    }

    /// Gives unchanged services their deployed IDs and modes, and labels the others. The images
    /// must be pinned already. Returns the hazards of a checkout.
    pub fn apply(
        &self,
        desired: &mut Desired,
        existing: &Existing,
        history: &History,
        options: ImageOptions,
        is_checkout: bool,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Hazard>> {
        let (none, mut hazards) = (ServiceSpec::default(), Vec::new());

        for new in &mut desired.services {
            let old = existing
                .service(&new.spec.name)
                .map_or(&none, |old| &old.spec);
            let mut made = ids(&new.spec);
            made.retain(|_, id| self.0.contains_key(id));
            if made.is_empty() && !new.spec.labels.contains_key(MODES_LABEL) {
                copy_labels(old, &mut new.spec);
                continue;
            }

            let is_recorded = old.labels.contains_key(SOURCES_LABEL);
            let is_kept = (is_checkout
                || (history.follows_git && old.labels.contains_key(CHECKOUT_LABEL)))
                && !(options.no_cache || options.pull)
                && self.has_same_sources(&made, old)
                && keep(new, old, &made, existing, notes);

            let used = ids(&new.spec);
            if is_kept || (!is_checkout && used == ids(old)) {
                copy_labels(old, &mut new.spec);
                if is_recorded || !is_checkout {
                    continue;
                }
            } else if is_checkout {
                hazards.extend(self.check_complete(&new.spec, old)?);
                self.note_losses(&new.spec, old, notes);
                new.spec
                    .labels
                    .insert(CHECKOUT_LABEL.to_owned(), "true".to_owned());
            }
            if !made.is_empty() {
                let all: BTreeMap<_, _> = made
                    .iter()
                    .map(|(place, id)| (&used[place], self.of(id)))
                    .collect();
                new.spec
                    .labels
                    .insert(SOURCES_LABEL.to_owned(), serde_json::json!(all).to_string());
            }
        }
        Ok(hazards)
    }

    fn has_same_sources(&self, made: &Ids, old: &ServiceSpec) -> bool {
        let deployed = ids(old);
        made.iter().all(|(place, id)| {
            let digests = || Some((recorded(old, place)?.digest?, self.of(id)?.digest.clone()?));
            deployed.get(place) == Some(id) || digests().is_some_and(|(old, new)| old == new)
        })
    }

    /// Names the ignored files that only the deployed image was built with. That is no hazard,
    /// because `COPY . .` commonly copies files that nothing reads.
    fn note_losses(&self, new: &ServiceSpec, old: &ServiceSpec, notes: &mut Vec<String>) {
        let is_replaced = !old.image().is_empty() && old.image() != new.image();
        let Some(sources) = self.of(new.image()).filter(|_| is_replaced) else {
            return;
        };

        let lost = match recorded(old, "") {
            Some(earlier) => sources.lacks(&earlier, "."),
            None => Some("any files such as .env".to_owned()),
        };
        if let Some(lost) = lost {
            notes.push(format!(
                "{} is now built without {lost}, which Git ignores. Commit what it needs, or store it with shoal project follow --store PATH",
                new.name
            ));
        }
    }

    /// Fails if the checkout would take an ignored file, such as a key, from a shipped directory.
    /// Returns a hazard for each directory of which that is unknown.
    fn check_complete(&self, new: &ServiceSpec, old: &ServiceSpec) -> Result<Vec<Hazard>> {
        let (name, deployed, mut hazards) = (&new.name, ids(old), Vec::new());
        for mount in mounts(new).iter().filter(|mount| is_shipped(mount)) {
            let target = &mount.target;
            let changed =
                files_id(mount).filter(|id| deployed.get(target).is_some_and(|old| old != *id));
            let Some(sources) = changed.and_then(|id| self.of(id)) else {
                continue;
            };

            let earlier = recorded(old, target);
            if let Some(lost) = earlier
                .as_ref()
                .and_then(|earlier| sources.lacks(earlier, target))
            {
                return Err(Error::message(format!(
                    "{name} would lose {lost}, which Git ignores; nothing was deployed. Commit each file, or deploy by hand once without it. Store a secret with shoal project follow --store PATH"
                )));
            }
            if sources.path.is_dir()
                && earlier.is_none_or(|earlier| earlier.ignored.len() >= ignored::MAX_NAMES)
            {
                let text = format!(
                    "{name} loses any files in {target} that Git ignores: compare that directory with the repository"
                );
                hazards.push(Hazard::new(
                    Kind::Setting,
                    &format!("{name}:{target}"),
                    name,
                    &text,
                ));
            }
        }
        Ok(hazards)
    }
}

/// The IDs of a service's files by their targets, and its pinned image under the empty key.
type Ids = BTreeMap<String, String>;

fn ids(spec: &ServiceSpec) -> Ids {
    let files = mounts(spec)
        .iter()
        .filter_map(|mount| Some((mount.target.clone(), files_id(mount)?.clone())));
    files
        .chain([(String::new(), spec.image().to_owned())])
        .collect()
}

fn files_id(mount: &Mount) -> Option<&String> {
    mount.volume_options.as_ref()?.labels.get(IMAGE_LABEL)
}

pub(crate) fn recorded(spec: &ServiceSpec, place: &str) -> Option<Sources> {
    let mut all: BTreeMap<String, Sources> =
        serde_json::from_str(spec.labels.get(SOURCES_LABEL)?).ok()?;
    all.remove(ids(spec).get(place)?)
}

/// A project's files cannot set these labels.
fn copy_labels(old: &ServiceSpec, new: &mut ServiceSpec) {
    for key in [SOURCES_LABEL, CHECKOUT_LABEL] {
        new.labels.remove(key);
        new.labels.extend(
            old.labels
                .get(key)
                .map(|value| (key.to_owned(), value.clone())),
        );
    }
}

/// Replaces the IDs that were `made` and the files' modes with those of `old`, if the tasks then
/// stay. So an image never gets more privileges than its builder has given it.
fn keep(
    new: &mut DesiredService,
    old: &ServiceSpec,
    made: &Ids,
    existing: &Existing,
    notes: &mut Vec<String>,
) -> bool {
    let mut kept = DesiredService {
        spec: new.spec.clone(),
        secrets: new.secrets.clone(),
        configs: new.configs.clone(),
        ..DesiredService::default()
    };
    let mut deployed = ids(old);
    deployed.retain(|place, _| made.contains_key(place));
    if let Some(image) = deployed.remove("") {
        kept.spec.labels.insert(IMAGE.to_owned(), image.clone());
        kept.spec.container_mut().image = image;
    }
    for mount in &mut kept.spec.container_mut().mounts {
        if let (Some(options), Some(id)) =
            (&mut mount.volume_options, deployed.remove(&mount.target))
        {
            let before = mounts(old).iter().find(|own| own.target == mount.target);
            let before = before.and_then(|own| own.volume_options.as_ref());
            let timeless = before.and_then(|own| own.labels.get_key_value(TIMELESS_LABEL));
            options.labels.insert(IMAGE_LABEL.to_owned(), id);
            options.labels.remove(TIMELESS_LABEL);
            options
                .labels
                .extend(timeless.map(|(key, id)| (key.clone(), id.clone())));
        }
    }
    if old.labels.get(MODES_LABEL) == new.spec.labels.get(MODES_LABEL) {
        file_modes::keep(&mut kept.secrets, old, DataKind::Secret);
        file_modes::keep(&mut kept.configs, old, DataKind::Config);
    }

    let task_template = existing
        .bind(&Submission::new(None, kept.unresolved()))
        .task_template;
    if !changes::is_same(
        old,
        &ServiceSpec {
            task_template,
            ..old.clone()
        },
        &existing.networks,
    ) {
        return false;
    }

    if kept.unresolved() != new.unresolved() {
        notes.push(format!(
            "{} keeps its image and files, because their sources are unchanged (--no-cache replaces them)",
            old.name
        ));
    }
    for step in new
        .pre_start
        .iter_mut()
        .filter(|step| step.image == new.spec.image())
    {
        kept.spec.image().clone_into(&mut step.image);
    }
    (new.spec, new.secrets, new.configs) = (kept.spec, kept.secrets, kept.configs);
    true
}
