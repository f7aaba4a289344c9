//! Finds everything that the cluster needs, beyond the repository, to deploy the live project.

pub mod questions;
mod repository;
pub mod sync;
mod variables;
pub mod wanted;

use std::{
    collections::BTreeSet,
    path::{Component, Path},
};

use shoal_api_types::wire::{StoredFile, VariableUpdate};
use shoal_compose::{Loaded, Sources};
use shoal_image_name::reference::Reference;
use shoal_types::{
    image::repository_of,
    project_files::{IMAGE_LABEL, Update},
    selection::{self, SourceRecord},
};

pub use self::{repository::Repository, variables::store as store_variables};
use crate::{
    error::Result,
    model::{options::ImageOptions, program, survey::Survey},
    plan::provenance,
    run::context::Context,
    translate::{builds, origin},
};

#[derive(Default)]
pub struct Needs {
    pub files: Vec<StoredFile>,
    /// The paths that exceed the limits of stored files.
    pub oversized: Vec<String>,
    pub variables: VariableUpdate,
    /// The env files that `variables` come from. They stand in for them in a plan.
    pub env_files: Vec<StoredFile>,
    /// The exceptions that the running services do not reveal.
    pub allow: BTreeSet<String>,
    /// The hosts of the registries of the project's images and base images.
    pub registries: BTreeSet<String>,
}

/// Returns whether the live deployment has come from `repository`.
pub async fn is_deployed_from(repository: &Repository, survey: &Survey) -> bool {
    match &survey.history.commit {
        _ if survey.existing.services.is_empty() => false,
        Some(commit) if repository.has_commit(&commit.hash).await => true,
        _ => shoal_compose::Outline::read(&Sources::default())
            .is_ok_and(|outline| outline.name().ok() == Some(&survey.name)),
    }
}

/// Describes the files of the live deployment. A token cannot name files outside the checkout.
pub fn live_sources(survey: &Survey) -> Option<SourceRecord> {
    let live = survey.history.sources()?;
    let mut paths = live
        .selection
        .files
        .iter()
        .chain(&live.selection.env_files)
        .chain(&live.selection.project_directory);
    let is_inside = paths.all(|path| {
        matches!(
            path_clean::clean(Path::new(&live.directory).join(path))
                .components()
                .next(),
            Some(Component::Normal(_) | Component::CurDir)
        )
    });
    (is_inside || !survey.history.recipe.as_ref()?.is_confined).then_some(live)
}

/// Returns the project's directory in `repository`.
pub fn directory(repository: &Repository, live: Option<SourceRecord>) -> String {
    let exists = |live: &SourceRecord| {
        live.selection
            .files
            .iter()
            .all(|file| repository.root.join(&live.directory).join(file).exists())
    };
    live.filter(exists)
        .map_or_else(|| repository.prefix.clone(), |live| live.directory)
}

/// Compares the project that `sources` select with the repository. The errors of its files are
/// left to the cluster's plan.
pub async fn needs(
    cx: &Context,
    survey: &Survey,
    repository: &Repository,
    mut sources: Sources,
) -> Result<Needs> {
    (sources.is_quiet, sources.stored) = (true, survey.stored().to_vec());
    let Ok(mut loaded) = shoal_compose::load_project(&sources, Some(&survey.name)) else {
        return Ok(Needs::default());
    };

    let mut needs = Needs {
        variables: variables::missing(&loaded, survey, repository)?,
        ..Needs::default()
    };
    needs.add_files(&loaded, survey, repository).await?;
    let included = loaded
        .project
        .rehearse
        .settings
        .iter()
        .flat_map(|own| &own.include);
    needs
        .allow
        .extend(included.map(|stack| format!("fork={stack}")));

    let builds = builds::requests(&mut loaded, ImageOptions::default());
    let mut images = BTreeSet::new();
    for service in loaded.project.services.0.values() {
        images.extend(
            service
                .pre_start
                .iter()
                .map(|step| &step.image)
                .chain([&service.image])
                .cloned(),
        );
    }
    for build in &builds {
        let args = &build.args;
        images.extend(
            program::stages(&args.dockerfile_text(), &args.build_arg)
                .into_iter()
                .map(|(_, base)| base),
        );

        needs.add_layout(repository, Path::new(&args.path), &loaded);
        let live = survey
            .existing
            .service(&survey.stack().scope(&build.service));
        for name in live
            .and_then(|old| provenance::recorded(&old.spec, ""))
            .unwrap_or_default()
            .ignored
        {
            needs
                .add(repository, &Path::new(&args.path).join(name), &loaded)
                .await?;
        }
    }

    images.retain(|image| {
        image != "scratch"
            && builds
                .iter()
                .all(|build| repository_of(&build.image) != repository_of(image))
    });
    for image in images {
        let Ok(reference) = Reference::parse(&image) else {
            continue;
        };
        // An image that was built or loaded here has no digest from a registry.
        if cx.image(&image).await.is_ok_and(|found| {
            found
                .repo_digests
                .iter()
                .all(|name| name.ends_with(&found.id))
        }) {
            needs
                .allow
                .insert(format!("image={}", repository_of(&image)));
        } else {
            needs.registries.insert(reference.domain().to_owned());
        }
    }
    Ok(needs)
}

impl Needs {
    async fn add_files(
        &mut self,
        loaded: &Loaded,
        survey: &Survey,
        repository: &Repository,
    ) -> Result {
        let mut paths: Vec<_> = origin::data_files(loaded).into_values().collect();
        paths.extend(loaded.report.files().flat_map(std::path::absolute));

        for path in &loaded.report.env_files {
            // A required file without variables has no stored variable to stand in for it.
            let is_empty = || {
                shoal_compose::stored::read_env_file(&path.to_string_lossy())
                    .is_ok_and(|all| all.is_empty())
            };
            if repository.has(path) || is_empty() {
                paths.push(path.clone());
            } else if !self.variables.changes.is_empty() {
                self.env_files.extend(
                    repository
                        .missing(path, &loaded.directory)
                        .await?
                        .into_iter()
                        .flatten(),
                );
            }
        }

        for (path, mount) in origin::mounted_paths(loaded, survey) {
            let Some(mount) = mount else { continue };
            if mount.kind == "bind" && !mount.read_only && repository.has(&path) {
                self.add_layout(repository, &path, loaded);
            }
            let labels = mount.volume_options.as_ref().map(|options| &options.labels);
            if labels.is_some_and(|labels| {
                labels.contains_key(IMAGE_LABEL)
                    && (mount.source.is_empty() || Update::of(labels).is_some())
            }) {
                paths.push(path);
            } else if mount.kind == "bind"
                && mount.read_only
                && Path::new(&mount.source) == path
                && repository.has(&path)
            {
                // A later commit may replace the mount, unless it has files that only the node has.
                let found = repository.missing(&path, &loaded.directory).await?;
                if found.is_some_and(|all| {
                    all.iter()
                        .all(|file| file.content.is_none() || !file.replaces.is_empty())
                }) {
                    self.files.extend(
                        repository
                            .entry(&path, &loaded.directory)
                            .filter(|_| path.is_dir()),
                    );
                    paths.push(path);
                }
            }
        }

        for path in paths {
            self.add(repository, &path, loaded).await?;
        }
        Ok(())
    }

    fn add_layout(&mut self, repository: &Repository, path: &Path, loaded: &Loaded) {
        let mut found = repository.layout(path, &loaded.directory);
        if self.files.len() + found.len() > selection::StoredFile::MAX_COUNT {
            return self
                .oversized
                .push(format!("the modes in {}", path.display()));
        }
        found.retain(|new| self.files.iter().all(|old| old.path != new.path));
        self.files.extend(found);
    }

    async fn add(&mut self, repository: &Repository, path: &Path, loaded: &Loaded) -> Result {
        let Some(found) = repository.missing(path, &loaded.directory).await? else {
            self.oversized.extend(repository.name_of(path));
            return Ok(());
        };
        self.files
            .retain(|old| found.iter().all(|new| new.path != old.path));
        self.files.extend(found);
        Ok(())
    }
}
