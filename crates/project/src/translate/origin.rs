//! Reads the facts about a project's files that a deployment records, and compares with the live ones.

use std::{
    collections::BTreeMap,
    io::Read as _,
    path::{Path, PathBuf},
};

use shoal_api_types::wire::{Mount, StoredFile};
use shoal_compose::{Loaded, Sources, selection::relative};
use shoal_image_name::digest::Digest;
use shoal_types::{
    selection::{GIT_CRYPT, encryption_of},
    unattended::{CHECKOUT, Job},
};

use super::{
    ignored::git_root,
    paths::{content, guess::Local},
    unfetched::Checkout,
};
use crate::{
    model::{
        files::{Defect, Files},
        spec::mounts,
        stack::Stack,
        survey::Survey,
    },
    platform,
};

/// The number of bytes that are searched for the marks of an encryption.
const EXAMINED: u64 = 16 << 10;

/// With `is_partial`, the deployment covers only some services.
pub(crate) fn read(
    loaded: &mut Loaded,
    sources: &Sources,
    survey: &Survey,
    job: Option<&Job>,
    checkout: &mut Checkout,
    is_partial: bool,
) -> Files {
    let (history, directory) = (&survey.history, loaded.directory.clone());
    let live = history.sources().unwrap_or_default();
    let root = job
        .map(|_| Path::new(CHECKOUT))
        .or_else(|| git_root(&directory));
    let mut files = Files {
        data_stack: sources.data_stack().map(str::to_owned),
        overridden: overridden(loaded),
        unset: loaded
            .report
            .unset_variables()
            .into_iter()
            .map(str::to_owned)
            .collect(),
        ..Files::default()
    };
    files.record.preview_of = sources.preview_of().unwrap_or_default().into();
    files.record.directory = root
        .map(|root| relative(&directory, root))
        .unwrap_or_default();
    files.record.selection = loaded.selection.clone();
    files.record.location = format!(
        "{:.12}",
        Digest::of(directory.as_os_str().as_encoded_bytes()).hex()
    );
    if is_partial {
        files.record.accepted.clone_from(&live.accepted);
        let kept = &mut files.record.selection;
        kept.profiles
            .retain(|name| !live.selection.profiles.contains(name));
        kept.profiles.extend_from_slice(&live.selection.profiles);
        kept.default_profiles
            .clone_from(&live.selection.default_profiles);
    }
    files.missing = live
        .selection
        .files
        .iter()
        .filter(|name| !directory.join(name).exists())
        .cloned()
        .collect();

    if let Some(job) = job {
        loaded.attributes.clone_from(&job.attributes);
        files.record.is_checkout = true;
        files.stale = live
            .local
            .iter()
            .filter(|(name, deployed)| {
                let path = Path::new(CHECKOUT).join(name);
                job.stored.contains(&path) && digest(&path) != **deployed
            })
            .map(|(name, _)| name.clone())
            .collect();
        files.is_takeover =
            job.plan_only && !history.follows_git && !survey.existing.services.is_empty();
        let commits = job.commit.as_ref().zip(history.commit.as_ref());
        files.is_live_commit = job.is_first
            && history.unfinished.is_none()
            && commits.is_some_and(|(new, old)| new.hash == old.hash);
    }

    let (data, paths) = (data_files(loaded), mounted_paths(loaded, survey));
    for (name, path) in &data {
        files.data.insert(name.clone(), relative(path, &directory));
        let is_small = path
            .metadata()
            .is_ok_and(|own| own.is_file() && own.len() < 8);
        let is_empty = is_small && std::fs::read(path).is_ok_and(|own| own.trim_ascii().is_empty());
        files.empty.extend(is_empty.then(|| name.clone()));
        files.stored.extend(
            job.is_some_and(|job| job.stored.contains(path))
                .then(|| name.clone()),
        );
    }

    let mut used: Vec<&PathBuf> = data.values().chain(&loaded.report.env_files).collect();
    for (path, mount) in &paths {
        if job.is_some() && mount.is_some_and(|mount| mount.kind == "bind") {
            let (name, digest) = (relative(path, &directory), digest(path));
            let is_unchanged = files.is_live_commit || live.binds.get(&name) == Some(&digest);
            files.record.binds.insert(name, digest);
            if is_unchanged {
                loaded
                    .report
                    .unchanged_binds
                    .insert(path.display().to_string());
                continue;
            }
        }
        used.push(path);
    }

    let mut defects = BTreeMap::new();
    for path in used {
        defects.append(&mut checkout.defects(path));

        // A directory may have any encrypted data, but git-crypt's only if the checkout is locked.
        if root.is_some()
            && let Local::Directory(names) = content::survey(path)
        {
            let locked = names
                .iter()
                .map(|name| path.join(name))
                .filter(|inner| encryption(inner) == Some(GIT_CRYPT));
            defects.extend(locked.map(|inner| (inner, Defect::Encrypted(GIT_CRYPT))));
        }
        defects.extend(encryption(path).map(|tool| (path.clone(), Defect::Encrypted(tool))));
    }
    let defects = defects.into_iter();
    files.defects = defects
        .map(|(path, own)| (relative(&path, &directory), own))
        .collect();

    files
}

fn overridden(loaded: &Loaded) -> Vec<(String, String)> {
    let pairs = loaded.stored().iter().filter_map(|stored| {
        Some((
            stored.value.clone()?,
            loaded.local_variable(&stored.spec.name)?,
        ))
    });
    pairs
        .filter(|(stored, local)| !stored.is_empty() && stored != local)
        .collect()
}

/// Returns the tool that has encrypted the regular file at `path`.
pub(crate) fn encryption(path: &Path) -> Option<&'static str> {
    let (path, mut start) = (
        path.canonicalize().ok().filter(|path| path.is_file())?,
        Vec::new(),
    );
    platform::open_regular_file(&path)
        .ok()?
        .take(EXAMINED)
        .read_to_end(&mut start)
        .ok()?;
    encryption_of(&start)
}

/// Returns the file of each secret and config, by its name in the cluster.
pub(crate) fn data_files(loaded: &Loaded) -> BTreeMap<String, PathBuf> {
    let all = loaded.project.secrets.iter().chain(&loaded.project.configs);
    all.filter(|(_, object)| !object.file.is_empty() && !object.external.external)
        .map(|(key, object)| {
            (
                Stack(&loaded.name).name(&object.name, key),
                path_clean::clean(&object.file),
            )
        })
        .collect()
}

/// Returns the project's own mounted paths, each with the live mount at its target.
pub(crate) fn mounted_paths<'a>(
    loaded: &Loaded,
    survey: &'a Survey,
) -> BTreeMap<PathBuf, Option<&'a Mount>> {
    let (report, mut paths) = (&loaded.report, BTreeMap::new());
    for (key, service) in &loaded.project.services.0 {
        let live = survey
            .existing
            .service(&survey.stack().scope(key))
            .map_or(&[][..], |old| mounts(&old.spec));
        for mount in service.volumes.0.iter().filter(|own| own.kind == "bind") {
            if let Some(own) = report
                .relative_sources
                .get(&mount.source)
                .or_else(|| report.pwd_sources.get(&mount.source))
            {
                let found: &mut Option<_> = paths.entry(own.into()).or_default();
                *found = found.or_else(|| {
                    live.iter()
                        .find(|old| Path::new(&old.target) == Path::new(&mount.target))
                });
            }
        }
    }
    paths
}

fn digest(path: &Path) -> String {
    let text = content::fingerprint(path).map(|found| found.text);
    Digest::of(text.unwrap_or_default().as_bytes())
        .hex()
        .to_owned()
}

/// Returns the digest of each `stored` file that the checkout around `directory` has too.
pub(crate) fn local_versions(directory: &Path, stored: &[StoredFile]) -> BTreeMap<String, String> {
    let versions = stored
        .iter()
        .filter(|file| file.has_content)
        .filter_map(|file| {
            let path = git_root(directory)?.join(&file.path);
            path.is_file().then(|| (file.path.clone(), digest(&path)))
        });
    versions.collect()
}
