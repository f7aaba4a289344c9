//! Reads a program's name and version from the name of its image.

use std::cmp::Ordering;

use shoal_api_types::wire::ServiceSpec;
use shoal_types::database::Database;

use super::stack::NAMESPACE;

pub use shoal_types::database::BASE_LABEL;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Image<'a> {
    /// The last part of the repository, which is the same on a mirror.
    pub name: &'a str,
    pub tag: &'a str,
    pub digest: &'a str,
}

/// Returns the image that decides the format of the service's data.
pub fn image_of(spec: &ServiceSpec) -> &str {
    spec.labels
        .get(BASE_LABEL)
        .map_or_else(|| spec.image(), String::as_str)
}

impl<'a> Image<'a> {
    pub fn parse(text: &'a str) -> Self {
        let (tagged, digest) = text.split_once('@').unwrap_or((text, ""));
        let last = tagged.rsplit('/').next().unwrap_or(tagged);
        let (name, tag) = last.split_once(':').unwrap_or((last, "latest"));
        Self { name, tag, digest }
    }

    pub fn of(spec: &'a ServiceSpec) -> Self {
        Self::parse(image_of(spec))
    }

    pub(crate) fn is_database(self) -> bool {
        Database::of_image(self.name).is_some()
    }

    pub(crate) fn is_postgres(self) -> bool {
        Database::of_image(self.name) == Database::of_image("postgres")
    }

    /// Returns the numbers of a tag such as `v1.2-alpine`. PostgreSQL's version counts in `2.1-pg16`.
    pub fn version(self) -> Option<Vec<u64>> {
        let mut words = self.tag.split(['-', '_']);
        let word = words
            .clone()
            .find_map(|word| {
                word.strip_prefix("pg")
                    .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
            })
            .or_else(|| words.next())?;
        let word = word.strip_prefix('v').unwrap_or(word);

        // A short commit hash can consist of digits.
        let is_date = word.len() >= 8 && word.starts_with("20");
        if word.len() >= 7 && !word.contains('.') && !is_date {
            return None;
        }
        word.split('.').map(|number| number.parse().ok()).collect()
    }

    /// Compares the components that both versions have, because `15` means the newest `15.x`.
    pub fn compare(self, other: Self) -> Option<Ordering> {
        let (own, other) = (self.version()?, other.version()?);
        let length = own.len().min(other.len());
        Some(own[..length].cmp(&other[..length]))
    }

    /// Returns the number of components in the major version.
    pub(crate) fn major_length(self) -> usize {
        let first = self.version().map_or(0, |version| version[0]);
        match Database::of_image(self.name) {
            Some(_) if self.name == "postgres" && first < 10 => 2,
            Some(database) => database.major_length,
            // A date or the number of a build says nothing about compatibility.
            // A year alone names a release, as in `2022-latest`.
            None => usize::from(
                first < 100
                    || (matches!(self.version().as_deref(), Some([2000..2100]))
                        && self
                            .tag
                            .split('-')
                            .nth(1)
                            .is_some_and(|word| word.starts_with(char::is_alphabetic))),
            ),
        }
    }

    pub(crate) fn has_other_major(self, other: Self) -> bool {
        let (Some(own), Some(other)) = (self.version(), other.version()) else {
            return false;
        };
        own.iter()
            .zip(&other)
            .take(self.major_length())
            .any(|(a, b)| a != b)
    }
}

/// Returns whether both services run versions of one image. The default name of a built image
/// changes with the service's name.
pub(crate) fn has_same_image(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let has_default_name = |spec: &ServiceSpec| {
        let stack = spec
            .labels
            .get(NAMESPACE)
            .map(|stack| format!("{}-", stack.to_lowercase()));
        stack.is_some_and(|start| image_of(spec).starts_with(&start))
    };
    Image::of(a).name == Image::of(b).name || (has_default_name(a) && has_default_name(b))
}

/// Returns the words of the service's entrypoint and command.
pub fn command(spec: &ServiceSpec) -> Vec<&str> {
    let containers = spec.task_template.container_spec.iter();
    containers
        .flat_map(|container| container.command.iter().chain(&container.args))
        .map(String::as_str)
        .collect()
}

/// Returns the database image that the stage `target` of a Dockerfile is built on, if it is one.
pub(crate) fn base_database(
    dockerfile: &str,
    target: &str,
    arguments: &[String],
) -> Option<String> {
    let (_, base) = stages(dockerfile, arguments)
        .into_iter()
        .rfind(|(name, _)| target.is_empty() || *name == target)?;
    Image::parse(&base).is_database().then_some(base)
}

/// Returns the name and the base image of each stage of a Dockerfile.
pub(crate) fn stages<'a>(dockerfile: &'a str, arguments: &[String]) -> Vec<(&'a str, String)> {
    let mut variables = arguments.to_vec();
    let mut stages: Vec<(&str, String)> = Vec::new();
    for line in dockerfile.lines() {
        let words: Vec<_> = line
            .split_whitespace()
            .filter(|word| !word.starts_with("--"))
            .collect();
        match words[..] {
            [verb, pair] if verb.eq_ignore_ascii_case("ARG") => {
                variables.push(pair.replace(['"', '\''], ""));
            }
            [verb, image] | [verb, image, _, _] if verb.eq_ignore_ascii_case("FROM") => {
                let lookup = |name: &str| {
                    variables.iter().find_map(|pair| {
                        Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned())
                    })
                };
                let image = shoal_compose::expand(image, &lookup).unwrap_or_default();
                let earlier = stages
                    .iter()
                    .find(|(name, _)| *name == image)
                    .map(|(_, base)| base.clone());
                stages.push((
                    words.get(3).copied().unwrap_or_default(),
                    earlier.unwrap_or(image),
                ));
            }
            _ => {}
        }
    }

    stages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_image_follows_arguments_and_stages() {
        let file =
            "ARG V=15\nFROM --platform=linux postgres:${V:-9} AS db\nFROM rust AS tool\nfrom db\n";
        assert_eq!(base_database(file, "", &[]).unwrap(), "postgres:15");
        assert_eq!(
            base_database(file, "db", &["V=16".to_owned()]).unwrap(),
            "postgres:16"
        );
        assert_eq!(base_database(file, "tool", &[]), None);
    }
}
