//! `shoal deploy --from`: gives the services the images that another project runs.
//!
//! That is right only if building the files would have had the same inputs, so any difference of
//! the commit or of a build's settings is an error.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_api_types::wire::DeploymentCommit;
use shoal_compose::selection::relative;
use shoal_image_name::{digest::Digest, reference::Reference};
use shoal_types::{
    image::{digest_of, repository_of},
    promotion::{Builds, Promotion},
};

use crate::{
    error::{Error, Result},
    model::{desired::Desired, reference, spec::IMAGE, stack::Stack},
    translate::builds::Request,
};

/// The settings of each build, as in [`Builds::settings`].
pub(crate) type Settings = BTreeMap<String, BTreeMap<String, String>>;

/// Describes what the files say about the builds, apart from the project's name and the machine.
pub(crate) fn settings(requests: &[Request], directory: &Path) -> Settings {
    let of = |Request { args, .. }: &Request| {
        let path = |path: &Path| relative(&path_clean::clean(path), directory);
        let dockerfile = (args.dockerfile.clone()).or_else(|| args.file.as_deref().map(path));
        let fixed = [
            ("build.context".to_owned(), path(Path::new(&args.path))),
            (
                "build.dockerfile".to_owned(),
                dockerfile.unwrap_or_default(),
            ),
            ("build.target".to_owned(), args.target.clone()),
        ];
        let arguments = args
            .build_arg
            .iter()
            .filter_map(|pair| pair.split_once('='));
        let arguments =
            arguments.map(|(name, value)| (format!("the build argument {name}"), value.to_owned()));
        let all = fixed.into_iter().chain(arguments);
        all.map(|(name, value)| (name, format!("{:.12}", Digest::of(value.as_bytes()).hex())))
            .collect()
    };
    requests
        .iter()
        .map(|own| (own.service.clone(), of(own)))
        .collect()
}

/// Returns the record of a deployment whose services with a build have the images in `desired`.
pub(crate) fn record(
    settings: Settings,
    built: &BTreeSet<String>,
    desired: &Desired,
    stack: &Stack<'_>,
) -> Builds {
    let specs = desired.specs().filter(|spec| built.contains(&spec.name));
    let images = specs.map(|spec| {
        (
            stack.short_name(&spec.name).to_owned(),
            spec.image().to_owned(),
        )
    });
    Builds {
        settings,
        images: images.collect(),
    }
}

/// Fails unless `source` has deployed the files of `commit`.
pub(crate) fn check_commit(source: &Promotion, commit: Option<&DeploymentCommit>) -> Result {
    let project = &source.project;
    let problem = match (source.commits.first(), commit) {
        (None, None) => return Ok(()),
        _ if source.is_dirty => {
            format!(
                "{project} was deployed with uncommitted changes. Commit them, and deploy it again"
            )
        }
        (_, Some(own)) if own.is_dirty => {
            "this checkout has uncommitted changes, which those images lack. Commit or stash them"
                .to_owned()
        }
        (_, Some(own)) if source.has_commit(&own.hash) => return Ok(()),
        (Some(theirs), own) => format!(
            "it runs commit {theirs:.7}, but {}. Check out that commit, or deploy this one to {project} first",
            own.map_or_else(
                || "these files are not in Git".to_owned(),
                |own| format!("this checkout has {}", own.short())
            )
        ),
        (None, Some(_)) => {
            format!("its files were not in Git. Deploy this commit to {project} first")
        }
    };
    Err(refusal(source, &problem))
}

pub(crate) fn check_settings(source: &Promotion, own: &Settings) -> Result {
    for (service, own) in own {
        let Some(theirs) = source.builds.settings.get(service) else {
            return Err(refusal(
                source,
                &format!("it has not built {service}. Give both the same services and profiles"),
            ));
        };
        let mut names = own.keys().chain(theirs.keys());
        if let Some(name) = names.find(|name| own.get(*name) != theirs.get(*name)) {
            return Err(refusal(
                source,
                &format!(
                    "{name} of {service} differs. Give both the same value, and set what differs when the service runs"
                ),
            ));
        }
    }
    Ok(())
}

/// Returns the ID that the image of `request` has in `source`. `None` if no service runs it, as
/// for a base image.
pub(crate) fn image_of<'a>(
    source: &'a Promotion,
    request: &Request,
    desired: &Desired,
    stack: &Stack<'_>,
) -> Option<&'a str> {
    let users = desired.specs().filter(|spec| spec.image() == request.image);
    let mut keys = [request.service.as_str()]
        .into_iter()
        .chain(users.map(|spec| stack.short_name(&spec.name)));
    keys.find_map(|key| digest_of(source.builds.images.get(key)?))
}

/// Gives each service that has an image from a registry the digest that `source` runs. `unbuilt`
/// has the images of the builds that [`image_of`] has not found. Returns lines for the plan.
pub(crate) fn pin_pulled(
    source: &Promotion,
    desired: &mut Desired,
    unbuilt: &[&str],
    stack: &Stack<'_>,
) -> Result<Vec<String>> {
    let tag = |image: &str| {
        reference::parse(image.split('@').next()?)
            .ok()
            .map(Reference::with_default_tag)?
            .tag_key()
    };
    let mut lines = vec![format!(
        "Use the images of {}, and build nothing",
        source.origin()
    )];

    for service in &mut desired.services {
        let key = stack.short_name(&service.spec.name).to_owned();
        let steps = service.pre_start.iter().map(|step| step.image.as_str());
        let used: Vec<_> = steps.chain([service.spec.image()]).collect();
        if let Some(image) = unbuilt.iter().find(|image| used.contains(image)) {
            return Err(refusal(
                source,
                &format!("none of its services runs the image {image}, which {key} needs"),
            ));
        }

        let own = service
            .spec
            .labels
            .get(IMAGE)
            .map_or_else(|| service.spec.image(), String::as_str)
            .to_owned();
        if source
            .builds
            .images
            .get(&key)
            .is_some_and(|built| digest_of(built) == digest_of(&own))
        {
            continue;
        }
        match source
            .pulled
            .get(&key)
            .filter(|theirs| repository_of(theirs) == repository_of(&own))
        {
            Some(theirs)
                if tag(theirs) != tag(&own)
                    || digest_of(&own).is_some_and(|id| Some(id) != digest_of(theirs)) =>
            {
                return Err(refusal(
                    source,
                    &format!(
                        "its {key} runs {theirs}, but these files name {own}. Give both the same image"
                    ),
                ));
            }
            Some(theirs) if digest_of(theirs).is_some() => {
                theirs.clone_into(&mut service.spec.container_mut().image);
            }
            _ => lines.push(format!(
                "WARNING: {key} is deployed as usual, because {} has no digest of {own} for it",
                source.project
            )),
        }
    }
    Ok(lines)
}

fn refusal(source: &Promotion, problem: &str) -> Error {
    Error::message(format!(
        "cannot use the images of {}: {problem}",
        source.project
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::build::BuildSpec;

    fn build(directory: &str, target: &str, arguments: &[&str]) -> Settings {
        let request = Request {
            service: "web".to_owned(),
            image: format!("{directory}-web"),
            args: BuildSpec {
                path: format!("{directory}/app"),
                file: Some(format!("{directory}/app/Dockerfile").into()),
                target: target.to_owned(),
                build_arg: arguments.iter().map(|own| (*own).to_owned()).collect(),
                ..BuildSpec::default()
            },
            is_always_built: false,
            is_concurrent: false,
        };
        settings(&[request], Path::new(directory))
    }

    #[test]
    fn builds_must_have_the_same_settings_but_not_the_same_directory() {
        let mut source = Promotion::default();
        source.builds.settings = build("/ci", "", &["API=a"]);
        let error = |own| {
            check_settings(&source, &own)
                .err()
                .map(|error| error.to_string())
        };

        assert_eq!(error(build("/laptop", "", &["API=a"])), None);
        assert!(
            error(build("/ci", "", &["API=b"]))
                .unwrap()
                .contains("argument API of web")
        );
        assert!(
            error(build("/ci", "", &[]))
                .unwrap()
                .contains("argument API of web")
        );
        assert!(
            error(build("/ci", "debug", &["API=a"]))
                .unwrap()
                .contains("build.target")
        );
    }

    #[test]
    fn both_projects_must_have_one_clean_commit() {
        let commit = |hash: &str, is_dirty| DeploymentCommit {
            hash: hash.to_owned(),
            is_dirty,
            ..DeploymentCommit::default()
        };
        let mut source = Promotion {
            commits: vec!["a".to_owned(), "b".to_owned()],
            ..Promotion::default()
        };

        assert!(check_commit(&source, Some(&commit("b", false))).is_ok());
        for other in [None, Some(commit("c", false)), Some(commit("a", true))] {
            assert!(check_commit(&source, other.as_ref()).is_err());
        }
        source.is_dirty = true;
        assert!(check_commit(&source, Some(&commit("a", false))).is_err());
    }
}
