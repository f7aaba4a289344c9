//! Turns a loaded project into the objects to deploy.
//!
//! The result depends only on the project's files, the facts and the options. Nothing is sent or
//! printed: warnings and errors go to the project's report.

use std::{collections::BTreeSet, mem::take};

use shoal_compose::Loaded;
use shoal_types::fork::Fork;

use super::{
    adapt, addresses, after_migration, build_order, builds, carry, checkout, copy_data, defaults,
    file_modes, forked,
    isolation::{self, facts},
    labels, migrated, one_shot,
    paths::{self, Uploads, earlier::Earlier},
    platforms::Architectures,
    pull_policy, rehearse, renames, route_keys, route_order, subset, variables,
};
use crate::{
    error::{Error, Result},
    model::{
        desired::Desired,
        existing::{Cluster, Existing},
        notes::Notes,
        options::Options,
        places::Storage,
        program,
        stack::Stack,
    },
};

/// The state of the cluster.
#[derive(Default)]
pub struct Facts {
    pub cluster: Cluster,
    pub existing: Existing,
    pub storage: Storage,
    pub fork: Option<Fork>,
    pub isolation: facts::Facts,
    pub architectures: Architectures,
    /// `None` if no cluster answers.
    pub paths: Option<Earlier>,
    /// The result of [`crate::run::variables::compare`], or `None` if the cluster cannot store variables.
    pub equal_variables: Option<BTreeSet<String>>,
}

pub struct Translation {
    /// All services, because groups and paths depend on those that are not selected too.
    pub desired: Desired,
    pub selected: BTreeSet<String>,
    pub builds: Vec<builds::Request>,
    pub uploads: Uploads,
    pub notes: Notes,
}

pub fn translate(loaded: &mut Loaded, facts: &Facts, options: &Options) -> Result<Translation> {
    let (name, cluster, existing) = (loaded.name.clone(), facts.cluster, &facts.existing);
    let stack = &Stack(&name);

    labels::apply(loaded, cluster);
    route_keys::apply(loaded, cluster);
    pull_policy::check(loaded);
    adapt::services(loaded);
    after_migration::reuse(loaded, stack, existing, options.images);
    isolation::apply(loaded, &facts.isolation);
    facts.architectures.constrain(loaded);
    let mounted = rehearse::mounted_paths(loaded);
    let uploads = facts
        .paths
        .as_ref()
        .map(|earlier| paths::apply(loaded, stack, earlier));
    rehearse::store(loaded, stack, &mounted);
    copy_data::store(loaded, stack, &mounted);
    if facts
        .paths
        .as_ref()
        .is_some_and(|earlier| earlier.is_checkout)
    {
        checkout::project(loaded, existing);
    }
    let builds = builds::requests(loaded, options.images);
    let inactive = builds::of_inactive(loaded, options.images);
    builds::drop_build_secrets(loaded);
    loaded.report.standing_notes = take(&mut loaded.report.plan_notes);

    let mut desired = match &facts.equal_variables {
        Some(equal) => variables::convert(loaded, stack, &existing.services, equal)?,
        None => Desired::of(loaded, stack)?,
    };
    if desired.services.is_empty() {
        return Err(Error::message(
            "the project has no services to deploy: add one under services, or enable its profile with --profile",
        ));
    }
    desired.lifetime = options.lifetime.unwrap_or_default();
    desired.mounted = take(&mut loaded.report.mounted);
    desired.spared = loaded
        .report
        .inactive
        .iter()
        .map(|key| stack.scope(key))
        .collect();
    mark_builds(&mut desired, &builds);

    migrated::keep_volumes(&mut desired, existing);
    let aliases = [&options.carried[..], &facts.storage.entries].concat();
    let carried = carry::apply(&mut desired, &aliases, &facts.storage)?;
    renames::apply(
        &mut desired,
        &existing.services,
        &facts.storage,
        options.prunes,
    )?;
    renames::check_variables(&desired, stack, loaded.stored())?;

    labels::protect_routes(loaded, stack, existing, cluster);
    route_order::apply(&mut desired.services, &existing.services);
    let by_service = file_modes::apply(loaded, stack, &mut desired, existing);
    loaded
        .report
        .plan_notes
        .extend(one_shot::apply(&mut desired, existing));
    let defaults = defaults::apply(&mut desired, existing, cluster);
    let warnings = addresses::apply(loaded, stack, &mut desired, existing);
    loaded.report.notices.extend(warnings);
    if let Some(fork) = &facts.fork {
        loaded
            .report
            .notices
            .extend(forked::apply(&mut desired, fork, existing)?);
        loaded.report.plan_notes.extend(forked::keep_secrets(
            &mut desired,
            fork,
            &existing.services,
        ));
    }

    let selected = subset::select(&desired, existing, stack, &options.services)?;
    let builds = build_order::select(builds, inactive, &loaded.project, |build| {
        let services = desired
            .services
            .iter()
            .filter(|new| selected.contains(&new.spec.name));
        let mut images = services.flat_map(|new| {
            new.pre_start
                .iter()
                .map(|step| step.image.as_str())
                .chain([new.spec.image()])
        });
        images.any(|image| {
            image.trim_end_matches(":latest") == build.image.trim_end_matches(":latest")
        })
    });

    let notes = Notes {
        carried,
        by_service,
        defaults,
        cluster,
        ..Notes::default()
    };
    Ok(Translation {
        desired,
        selected,
        builds,
        uploads: uploads.unwrap_or_default(),
        notes,
    })
}

/// Marks the services with built images. A database also gets its base image, which has its version.
fn mark_builds(desired: &mut Desired, builds: &[builds::Request]) {
    for build in builds {
        let base = program::base_database(
            &build.args.dockerfile_text(),
            &build.args.target,
            &build.args.build_arg,
        );
        for new in desired
            .services
            .iter_mut()
            .filter(|new| new.spec.image() == build.image)
        {
            new.is_built = true;
            new.spec.labels.extend(
                base.clone()
                    .map(|base| (program::BASE_LABEL.to_owned(), base)),
            );
        }
    }
}
