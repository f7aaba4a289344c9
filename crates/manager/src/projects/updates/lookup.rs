//! Compares the images of a stack's services with their tags in the registries.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use shoal_raft_store::State;
use shoal_types::{
    image::{digest_of, repository_of, tag_of},
    spec::{Platform, ServiceSpec},
};
use tokio::time::timeout;

use crate::projects::deployments::recipe;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The label with a service's image as its file names it.
const IMAGE_LABEL: &str = "com.docker.stack.image";

/// A client of image registries. `auth` has a service's credentials, and errors are for people.
pub trait Registries: Send + Sync {
    /// Returns the digest of `tag`. The request does not count as a pull.
    fn digest<'a>(
        &'a self,
        tag: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, String>>;

    /// Returns the digests of the manifests of `image`, for those `architectures` that it supports.
    /// The result is empty if the registry has deleted the image.
    fn manifests<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a str>,
        architectures: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, String>>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The tag has the deployed image for every node.
    Current,
    Newer {
        image: String,
        manifests: Vec<String>,
    },
    /// The image is in no registry.
    Built,
    /// The file names a digest.
    Pinned,
    /// The spec has no digest, so each node may run another version.
    Unresolved,
    Error(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub service: String,
    pub image: String,
    pub is_excluded: bool,
    pub found: Found,
}

/// Services with the same question share its requests.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    image: String,
    auth: Option<String>,
    architectures: BTreeSet<String>,
}

/// The digest of each question's tag at the last poll, with the answer.
pub(super) type Answers = BTreeMap<Question, (String, Found)>;
/// The unanswered checks of a stack. Only those with a question need a registry.
pub(super) type Questions = Vec<(Check, Option<Question>)>;

/// Checks each service of `stack` now.
pub fn check<'a>(
    registries: &'a dyn Registries,
    state: &State,
    stack: &str,
) -> BoxFuture<'a, Vec<Check>> {
    let questions = questions(state, stack);
    Box::pin(async move { ask(registries, questions, &mut Answers::new()).await })
}

pub(super) fn questions(state: &State, stack: &str) -> Questions {
    let recipe = recipe::of(state, stack);
    let names = state
        .nodes()
        .map(|node| &node.description.platform.architecture);
    let architectures: BTreeSet<_> = names
        .filter(|name| !name.is_empty())
        .map(|name| Platform::image_architecture(name))
        .collect();

    let mut questions = Questions::new();
    for service in state
        .services_in_stack(stack)
        .filter(|service| service.spec.pre_start_of().is_none() && !service.spec.is_one_off())
    {
        let (spec, image) = (
            &service.spec,
            recipe::deployed_image(state, recipe, service),
        );
        let is_pinned = spec
            .labels
            .get(IMAGE_LABEL)
            .is_some_and(|named| digest_of(named).is_some());
        let found = match digest_of(image) {
            None => Found::Unresolved,
            Some(_) if spec.task.cluster_image().is_some() => Found::Built,
            Some(_) if is_pinned || tag_of(image) == repository_of(image) => Found::Pinned,
            Some(_) => Found::Current,
        };

        let question = (found == Found::Current).then(|| Question {
            image: image.to_owned(),
            auth: spec.task.container.registry_auth.clone(),
            architectures: architectures.clone(),
        });
        let check = Check {
            service: spec.name.clone(),
            image: image.to_owned(),
            is_excluded: !ServiceSpec::gets_updates(&spec.labels, &spec.task.container.labels),
            found,
        };
        questions.push((check, question));
    }

    questions.sort_by(|a, b| a.0.service.cmp(&b.0.service));
    questions
}

pub(super) async fn ask(
    registries: &dyn Registries,
    questions: Questions,
    answers: &mut Answers,
) -> Vec<Check> {
    let distinct: BTreeSet<Question> = questions
        .iter()
        .filter_map(|(_, question)| question.clone())
        .collect();
    let mut lookups = Vec::new();
    for question in distinct {
        let earlier = answers.remove(&question);
        lookups.push(async move {
            let result = timeout(TIMEOUT, answer(registries, &question, earlier)).await;
            let result =
                result.unwrap_or_else(|_| Err("the registry did not answer in time".to_owned()));
            (
                question,
                result.unwrap_or_else(|error| (String::new(), Found::Error(error))),
            )
        });
    }
    *answers = join_all(lookups).await.into_iter().collect();

    let checks = questions.into_iter().map(|(mut check, question)| {
        if let Some(question) = question {
            check.found = answers[&question].1.clone();
        }
        check
    });
    checks.collect()
}

async fn answer(
    registries: &dyn Registries,
    question: &Question,
    earlier: Option<(String, Found)>,
) -> Result<(String, Found), String> {
    let (tag, auth) = (tag_of(&question.image), question.auth.as_deref());
    let digest = registries.digest(tag, auth).await?;
    let image = format!("{tag}@{digest}");
    if image == question.image {
        return Ok((digest, Found::Current));
    }
    if let Some(earlier) = earlier.filter(|(known, _)| *known == digest) {
        return Ok(earlier);
    }

    let (old, new) = tokio::try_join!(
        registries.manifests(&question.image, auth, &question.architectures),
        registries.manifests(&image, auth, &question.architectures),
    )?;
    // Publishers often add the platforms of a release one by one.
    let is_needed = |name: &str| new.is_empty() || old.contains_key(name);
    if let Some(name) = question
        .architectures
        .iter()
        .find(|name| is_needed(name) && !new.contains_key(*name))
    {
        return Err(format!("the tag now has no image for {name}"));
    }

    if !old.is_empty()
        && old
            .iter()
            .all(|(name, manifest)| new.get(name) == Some(manifest))
    {
        return Ok((digest, Found::Current));
    }
    let manifests = new.into_values().collect();
    Ok((digest, Found::Newer { image, manifests }))
}
