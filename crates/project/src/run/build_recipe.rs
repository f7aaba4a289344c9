//! Identifies the sources of a build. As for any other tag, a newer base image is not a change.

use std::{
    cell::{LazyCell, OnceCell},
    path::PathBuf,
    rc::Rc,
    sync::Arc,
};

use shoal_compose::input_files;
use shoal_image_name::{digest::Digest, dockerfile::is_remote};
use shoal_types::image::repository_of;

use crate::{
    model::{
        build::BuildInputs,
        sources::{self, Sources},
    },
    translate::{builds::Request, ignored},
};

pub(crate) struct Recipe {
    image: String,
    /// The Dockerfile and the options. `None` if the result depends on more than the project.
    settings: Option<String>,
    /// The project's earlier builds that this one may start from.
    bases: Vec<Rc<Self>>,
    /// Set after the build.
    pub inputs: OnceCell<Arc<dyn BuildInputs>>,
    started: (i64, i64),
    digest: OnceCell<Option<String>>,
}

impl Recipe {
    /// Must be called before the build.
    pub(crate) fn of(request: &Request, earlier: &[Rc<Self>]) -> Self {
        let settings = settings(request);
        let is_named = |base: &&Rc<Self>| {
            settings
                .as_ref()
                .is_some_and(|text| may_name(text, &base.image))
        };
        Self {
            image: request.image.clone(),
            bases: earlier.iter().filter(is_named).cloned().collect(),
            settings,
            inputs: OnceCell::new(),
            started: sources::now(),
            digest: OnceCell::new(),
        }
    }

    pub(crate) fn sources(&self, context: PathBuf) -> Sources {
        let files = LazyCell::new(|| {
            let files = self
                .inputs
                .get()
                .and_then(|inputs| inputs.files())
                .into_iter()
                .flatten();
            files
                .map(|(.., path)| path)
                .collect::<std::collections::BTreeSet<_>>()
        });
        Sources {
            digest: self.digest(),
            ignored: ignored::list(&context, &["--directory"], |name| {
                files.contains(&context.join(name))
            }),
            path: context,
        }
    }

    fn digest(&self) -> Option<String> {
        let read = || {
            let bases: String = self
                .bases
                .iter()
                .map(|base| base.digest())
                .collect::<Option<_>>()?;
            let all = format!(
                "{} {} {bases}",
                self.settings.as_ref()?,
                self.inputs.get()?.digest(self.started)?
            );
            Some(Digest::of(all.as_bytes()).hex().to_owned())
        };
        self.digest.get_or_init(read).clone()
    }
}

fn settings(
    Request {
        args,
        is_always_built,
        ..
    }: &Request,
) -> Option<String> {
    let dockerfile = args
        .dockerfile
        .clone()
        .or_else(|| input_files::read_file(args.file.as_ref()?).ok())?;
    let lines = dockerfile.replace("\\\n", " ").to_lowercase();
    let additions = lines
        .lines()
        .filter(|line| line.trim_start().starts_with("add"));
    let mut sources = additions.chain(
        args.build_context
            .iter()
            .chain([&args.path])
            .map(String::as_str),
    );
    if sources.any(|text| text.split([' ', '"', '=']).any(is_remote)) || *is_always_built {
        return None;
    }

    // The other contexts are directories, whose paths depend on the machine.
    let images: Vec<_> = args
        .build_context
        .iter()
        .filter(|text| text.contains("://"))
        .collect();
    let (names, options) = (
        (&args.tag, &args.label, &args.target),
        (&args.build_arg, &args.add_host, &args.network),
    );
    let rest = serde_json::json!([images, names, options, args.platform]);
    Some(format!("{rest}\n{dockerfile}"))
}

/// Returns whether `settings` have the name of `image`, or compute the name of a base image.
fn may_name(settings: &str, image: &str) -> bool {
    let name = repository_of(image).rsplit('/').next().unwrap_or_default();
    let mut words = settings.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
    let computes_name = |line: &str| {
        let mut words = line
            .split_whitespace()
            .filter(|word| !word.starts_with("--"));
        words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case("from"))
            && words
                .next()
                .is_some_and(|base| repository_of(base).contains('$'))
    };
    words.any(|word| word == name) || settings.lines().any(computes_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_depends_on_the_builds_that_it_may_name() {
        for (dockerfile, expected) in [
            ("FROM shop-base:latest", true),
            ("FROM scratch\nCOPY --from=shop-base / /", true),
            ("from ${PROJECT}-base", true),
            (
                "FROM --platform=$P postgres:${VERSION}\nRUN shop-base-setup",
                false,
            ),
        ] {
            assert_eq!(may_name(dockerfile, "shop-base"), expected, "{dockerfile}");
        }
    }
}
