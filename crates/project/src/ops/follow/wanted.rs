//! Finds the submodules and Git LFS files that the cluster must fetch before it deploys a commit.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_compose::{Build, Sources, input_files};
use shoal_image_name::pattern::Ignored;
use shoal_types::unattended::{CHECKOUT, Job};

use crate::{
    model::files::Defect,
    ops::deploy::Start,
    run::context::Context,
    translate::{origin, unfetched::Checkout},
};

/// Returns the paths that no earlier run of `job` has asked for.
///
/// Only a build reveals what its Dockerfile copies, so its whole context counts. The deployment
/// later objects only to the missing paths that it has really read.
pub async fn find(cx: &Context, sources: &Sources, job: &Job) -> Vec<PathBuf> {
    if job.submodules.is_empty() && !job.has_lfs {
        return Vec::new();
    }

    let mut checkout = Checkout::read(Path::new(CHECKOUT), Some(job));
    let found = match Start::read(cx, sources, Some(&job.stack), None).await {
        Ok(Start {
            loaded,
            survey: Ok(survey),
            ..
        }) => {
            let data = origin::data_files(&loaded);
            let mounted = origin::mounted_paths(&loaded, &survey.project);
            let used = data.values().chain(mounted.keys());
            let mut found = BTreeMap::new();
            for path in used.chain(&loaded.report.env_files) {
                found.append(&mut checkout.defects(path));
            }
            for service in loaded
                .project
                .services
                .0
                .values()
                .chain(loaded.inactive.values())
            {
                found.extend(of_build(&service.build.0, &loaded.directory, &mut checkout));
            }
            found
        }
        // The deployment reports the cluster's error.
        Ok(_) => BTreeMap::new(),
        // A submodule may have the file that could not be read.
        Err(_) => {
            let all = job.submodules.iter();
            all.map(|path| (path.clone(), Defect::Submodule)).collect()
        }
    };

    let paths = found.into_iter().filter_map(|(path, defect)| match defect {
        Defect::Pointer => Some(path),
        Defect::Submodule => job
            .submodules
            .iter()
            .find(|own| path.starts_with(own))
            .cloned(),
        Defect::Encrypted(_) | Defect::Filtered => None,
    });
    paths
        .filter(|path| !job.wanted.contains_key(path))
        .collect()
}

fn of_build(build: &Build, directory: &Path, checkout: &mut Checkout) -> Vec<(PathBuf, Defect)> {
    if *build == Build::default() {
        return Vec::new();
    }
    let context = directory.join(&build.context);
    let dockerfile = context.join(match build.dockerfile.as_str() {
        "" => "Dockerfile",
        name => name,
    });
    let own_rules = dockerfile.with_added_extension("dockerignore");
    let mut found: Vec<_> = checkout.defects(&dockerfile).into_iter().collect();

    let others = build
        .additional_contexts
        .values()
        .map(|own| (directory.join(own), None));
    for (root, own_rules) in others.chain([(context, Some(own_rules))]) {
        let root = path_clean::clean(root);
        let mut files = own_rules.into_iter().chain([root.join(".dockerignore")]);
        let text = files.find_map(|path| input_files::read_file(&path).ok());
        let ignored = Ignored::parse(&text.unwrap_or_default()).unwrap_or_default();
        found.extend(checkout.defects(&root).into_iter().filter(|(path, _)| {
            let name = path.strip_prefix(&root).unwrap_or(path);
            let name = name.as_os_str().as_encoded_bytes();
            !ignored.has(name) || ignored.may_keep_below(name)
        }));
    }
    found
}
