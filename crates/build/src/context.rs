//! Named contexts: `--build-context NAME=…` replaces the image or stage of that name.

use std::{collections::BTreeMap, sync::Arc};

use shoal_engine::image::dockerfile::{IMAGE_SCHEME, context_name, is_remote};

use crate::{built::Built, parse::Dockerfile};

/// The source of a name in `FROM`, `--from` or a mount. It takes precedence over a stage or image of that name.
#[derive(Debug, Clone)]
pub enum Context {
    Image(String),
    /// A URL of a repository or a file.
    Remote(String),
    /// A directory of the client.
    Client,
    /// The result of another build.
    Built(Arc<Built>),
}

/// Contexts by name, as [`context_name`] normalizes them.
pub type Contexts = BTreeMap<String, Context>;

impl Context {
    /// Parses an image or a URL. Returns `None` for any other value.
    pub fn parse(value: &str) -> Option<Self> {
        match value.strip_prefix(IMAGE_SCHEME) {
            Some(image) => Some(Self::Image(image.to_owned())),
            None => is_remote(value).then(|| Self::Remote(value.to_owned())),
        }
    }
}

/// Returns the name of the context that a word in a Dockerfile refers to.
pub(crate) fn named(contexts: &Contexts, word: &str) -> Option<String> {
    if contexts.is_empty() {
        return None;
    }
    let name = context_name(&word.to_ascii_lowercase()).ok()?;
    contexts.contains_key(&name).then_some(name)
}

/// Replaces each stage that has the name of a context, including its steps.
pub(crate) fn replace_stages(file: &mut Dockerfile, contexts: &Contexts) {
    for stage in &mut file.stages {
        let name = stage.name.as_deref();
        if let Some(name) = name.and_then(|name| named(contexts, name)) {
            stage.image = name;
            stage.platform = None;
            stage.steps.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_have_the_names_of_images() {
        let contexts = Contexts::from([("go".to_owned(), Context::Client)]);
        assert_eq!(named(&contexts, "Go").as_deref(), Some("go"));
        assert_eq!(named(&contexts, "go:1"), None);
    }

    #[test]
    fn a_stage_gives_way_to_the_context_of_its_name() {
        let text = "FROM golang AS Build\nRUN make\nFROM scratch\nCOPY --from=build a b\n";
        let mut file = Dockerfile::parse(text).unwrap();
        let contexts = Contexts::from([("build".to_owned(), Context::Client)]);
        replace_stages(&mut file, &contexts);
        assert_eq!(file.stages[0].image, "build");
        assert!(file.stages[0].steps.is_empty());
        assert_eq!(file.stages[1].steps.len(), 1);
    }

    #[test]
    fn values_say_what_they_are() {
        assert!(
            matches!(Context::parse("docker-image://a:1"), Some(Context::Image(name)) if name == "a:1")
        );
        assert!(matches!(
            Context::parse("https://x/y.git"),
            Some(Context::Remote(_))
        ));
        assert!(Context::parse("oci-layout://x").is_none());
    }
}
