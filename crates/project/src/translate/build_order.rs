//! Orders a project's builds, so that none starts from the previous version of another.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::Project;
use shoal_image_name::dockerfile::{IMAGE_SCHEME, context_name};
use shoal_types::image::repository_of;

use super::{
    builds::Request,
    dependencies::{Graph, waves},
};

/// Returns the wanted builds and those whose images they use, each behind its bases.
///
/// A base is built even if its service is not deployed, or is `inactive`. Its tag may be from another
/// checkout, from a plan that was never applied, or from a release that was rolled back.
pub(super) fn select(
    mut requests: Vec<Request>,
    mut inactive: Vec<Request>,
    project: &Project,
    is_wanted: impl Fn(&Request) -> bool,
) -> Vec<Request> {
    // A profile for development often builds another variant of an active service's image.
    let active: BTreeSet<_> = requests.iter().map(|own| repository(&own.image)).collect();
    inactive.retain(|own| !active.contains(&repository(&own.image)));
    requests.append(&mut inactive);

    let (mut named, mut assumed) = (Graph::new(), Graph::new());
    for request in &requests {
        let (inputs, name) = (Inputs::of(request), request.service.as_str());
        let producers = |images: &BTreeSet<String>| -> BTreeSet<&str> {
            let others = requests.iter().filter(|other| other.service != name);
            others
                .filter(|other| images.contains(&repository(&other.image)))
                .map(|other| other.service.as_str())
                .collect()
        };
        named.insert(name, producers(&inputs.images));

        // If variables compose the name of a base image, only `depends_on` can tell which it is.
        let mut images = inputs.images;
        if inputs.has_computed_base
            && let Some(own) = project.services.0.get(name)
        {
            let needed = own.depends_on.0.keys();
            let needed = needed.filter_map(|key| project.services.0.get(key));
            images.extend(needed.map(|service| repository(&service.image)));
        }
        assumed.insert(name, producers(&images));
    }

    // A service often depends on a migration whose image is built from its own.
    let has_cycle = !waves(assumed.clone()).1.is_empty();
    let graph = if has_cycle { named } else { assumed };
    let wanted = requests
        .iter()
        .filter(|own| project.services.0.contains_key(&own.service) && is_wanted(own));
    let mut pending: Vec<_> = wanted.map(|request| request.service.as_str()).collect();
    let mut needed = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if needed.insert(name) {
            pending.extend(&graph[name]);
        }
    }

    let mut order = BTreeMap::new();
    for (index, wave) in waves(graph).0.into_iter().enumerate() {
        let names = wave.into_iter().filter(|name| needed.contains(name));
        order.extend(names.map(|name| (name.to_owned(), index)));
    }
    requests.retain(|request| order.contains_key(&request.service));
    requests.sort_by_cached_key(|request| (order[&request.service], request.service.clone()));

    // A build whose base is computed may read any image, and two builds must not race for one tag.
    let (mut last_wave, mut images) = (None, BTreeSet::new());
    for request in &mut requests {
        let wave = (!Inputs::of(request).has_computed_base).then(|| order[&request.service]);
        let image = repository(&request.image);
        request.is_concurrent = wave.is_some() && wave == last_wave && !images.contains(&image);
        if !request.is_concurrent {
            images.clear();
        }
        images.insert(image);
        last_wave = wave;
    }
    requests
}

/// The images that a build may read.
struct Inputs {
    /// Without tags, because those are often variables.
    images: BTreeSet<String>,
    has_computed_base: bool,
}

impl Inputs {
    fn of(request: &Request) -> Self {
        let (args, mut has_computed_base) = (&request.args, false);
        let dockerfile = args.dockerfile_text().replace("\\\n", " ");
        let mut texts = Vec::new();
        for line in dockerfile.lines().map(str::trim) {
            let (instruction, rest) = line.split_once(char::is_whitespace).unwrap_or_default();
            let mut words = rest.split_whitespace();
            match instruction.to_uppercase().as_str() {
                "FROM" => {
                    let base = words
                        .find(|word| !word.starts_with("--"))
                        .unwrap_or_default();
                    has_computed_base |= repository_of(base).contains('$');
                    texts.push(base);
                }
                "ARG" => texts.extend(words.filter_map(value)),
                "COPY" | "RUN" => {
                    let flags = words.take_while(|word| word.starts_with("--"));
                    let options = flags.flat_map(|flag| flag.split(','));
                    texts.extend(options.filter_map(|option| Some(option.split_once("from=")?.1)));
                }
                _ => {}
            }
        }
        texts.extend(args.build_arg.iter().filter_map(|pair| value(pair)));
        let contexts = args.build_context.iter();
        texts.extend(contexts.filter_map(|pair| value(pair)?.strip_prefix(IMAGE_SCHEME)));

        // In `${BASE:-shop-base}`, the default is a candidate too.
        let names = texts.into_iter().flat_map(|text| text.split(":-"));
        let images = names.map(|name| repository(name.trim_matches(['"', '\'', '}'])));
        Self {
            images: images.collect(),
            has_computed_base,
        }
    }
}

fn value(pair: &str) -> Option<&str> {
    Some(pair.split_once('=')?.1)
}

/// Returns the same name for `shop`, `shop:1` and `docker.io/library/shop`.
fn repository(image: &str) -> String {
    let name = repository_of(image);
    context_name(name).unwrap_or_else(|_| name.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::{
        tests::{OPTIONS, load},
        translate::builds::{of_inactive, requests},
    };

    /// Returns the builds that a deployment of `migrate` runs. `app` has these keys and this Dockerfile.
    fn order(keys: &str, build: &str, dockerfile: &str) -> String {
        let file = format!(
            "services:
  app: {{image: app, build: {{context: ., {build}}}, {keys}}}
  base: {{image: 'shop-base:1', build: {{dockerfile_inline: FROM scratch}}}}
  migrate: {{build: {{dockerfile_inline: FROM app}}}}"
        );
        let (_root, mut loaded) = load(&[("compose.yaml", &file), ("Dockerfile", dockerfile)]);
        let builds = requests(&mut loaded, OPTIONS);
        loaded.report.check().unwrap();
        let builds = super::select(builds, Vec::new(), &loaded.project, |own| {
            own.service == "migrate"
        });
        let names: Vec<_> = builds.into_iter().map(|build| build.service).collect();
        names.join(" ")
    }

    #[test]
    fn an_image_is_built_after_those_that_it_reads() {
        for (keys, build, dockerfile) in [
            ("", "", "FROM shop-base:1"),
            (
                "",
                "",
                "from --platform=$P \\\r\n docker.io/library/shop-base:${TAG} AS a",
            ),
            ("", "", "FROM scratch\nCOPY --from=shop-base:1 /a /a"),
            (
                "",
                "",
                "FROM x\nRUN --mount=type=bind,from=shop-base:1,target=/a true",
            ),
            ("", "", "ARG BASE=\"shop-base:1\"\nFROM $BASE"),
            ("", "", "FROM ${BASE:-shop-base:1}"),
            ("", "args: [BASE=shop-base:1]", "ARG BASE\nFROM $BASE"),
            ("", "additional_contexts: {b: 'service:base'}", "FROM b"),
            ("depends_on: [base]", "", "ARG P=shop\nFROM ${P}-base:1"),
            ("depends_on: [migrate]", "", "ARG B=shop-base:1\nFROM $B"),
        ] {
            let order = order(keys, build, dockerfile);
            assert_eq!(order, "base app migrate", "{dockerfile}");
        }
    }

    #[test]
    fn a_file_that_has_the_name_of_an_image_is_no_input() {
        let dockerfile = "# FROM shop-base\nFROM app\nCOPY shop-base myshop-migrate /";
        assert_eq!(order("", "", dockerfile), "app migrate");
    }

    #[test]
    fn only_builds_that_cannot_affect_each_other_run_side_by_side() {
        let file = "services:
  a: {build: {dockerfile_inline: FROM scratch}}
  b: {image: same, build: {dockerfile_inline: FROM scratch}}
  c: {image: same, build: {dockerfile_inline: FROM other}}
  d: {build: {dockerfile_inline: FROM $$BASE}}
  e: {build: {dockerfile_inline: FROM same}}
  f: {build: {dockerfile_inline: FROM same}}";
        let (_root, mut loaded) = load(&[("compose.yaml", file)]);
        crate::translate::adapt::services(&mut loaded);
        let builds = super::select(
            requests(&mut loaded, OPTIONS),
            Vec::new(),
            &loaded.project,
            |_| true,
        );

        let marks = builds
            .iter()
            .flat_map(|own| [if own.is_concurrent { "+" } else { " " }, &own.service]);
        assert_eq!(marks.collect::<String>(), " a+b c d e+f");
    }

    #[test]
    fn an_inactive_profile_is_built_only_as_a_base() {
        let file = "services:
  app: {image: app, build: {dockerfile_inline: FROM base}}
  worker: {image: worker, build: {dockerfile_inline: FROM app}}
  base: {image: base, profiles: [build], build: .}
  dev: {image: 'app:dev', profiles: [dev], build: .}
  other: {profiles: [dev], build: .}
  broken: {profiles: [dev], build: ./missing}";
        let (_root, mut loaded) = load(&[("compose.yaml", file), ("Dockerfile", "FROM scratch")]);
        let (active, inactive) = (
            requests(&mut loaded, OPTIONS),
            of_inactive(&loaded, OPTIONS),
        );
        loaded.report.check().unwrap();

        let builds = super::select(active, inactive, &loaded.project, |_| true);
        let names: Vec<_> = builds.iter().map(|build| &*build.service).collect();
        assert_eq!(names, ["base", "app", "worker"]);
    }
}
