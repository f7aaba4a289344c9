//! Builds a project's images, and pins the services to them.

use std::{collections::BTreeMap, path::PathBuf, rc::Rc};

use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use shoal_image_name::reference::Reference;
use shoal_types::promotion::Promotion;

use super::{
    build_recipe::Recipe,
    context::{Built, Context},
};
use crate::{
    error::{Error, Result},
    model::{build::CONNECTIONS, desired::Desired, reference, spec::IMAGE, stack::Stack},
    plan::{promotion, provenance::Provenance},
    translate::{build_inputs::Doubts, builds::Request},
};

/// A manager runs one build at a time for this much of its memory, which a bundler may need alone.
const MEMORY_PER_BUILD: u64 = 2 << 30;
const MAX_BUILDS: usize = 4;

/// Runs the builds. Each service and `pre_start` step that names a built image then refers to its ID.
/// Returns those references, and adds the inputs of the builds to `doubts`. `memory` is that of the manager.
pub(crate) async fn build(
    cx: &Context,
    requests: Vec<Request>,
    memory: u64,
    stack: &Stack<'_>,
    desired: &mut Desired,
    provenance: &mut Provenance,
    doubts: &mut Doubts,
) -> Result<Vec<String>> {
    let mut built = Vec::new();
    let results = run_all(cx, &requests, memory).await;
    let results = results.map_err(|error| error.wrap("", doubts.checkout.hint()))?;
    for (request, (recipe, (id, inputs))) in requests.iter().zip(results) {
        doubts.add(&request.args, &*inputs);
        recipe.inputs.get_or_init(|| inputs);
        let image = pinned_image(request, &id, stack)?;
        let context = PathBuf::from(&request.args.path);
        provenance.add(image.2.clone(), move || recipe.sources(context));
        built.push(image);
    }
    Ok(pin(desired, built))
}

/// Like [`build`], with the images of `source` instead of new ones. Also returns lines for the plan.
pub(crate) fn promote(
    source: &Promotion,
    requests: &[Request],
    stack: &Stack<'_>,
    desired: &mut Desired,
) -> Result<(Vec<String>, Vec<String>)> {
    let (mut found, mut unbuilt) = (Vec::new(), Vec::new());
    for request in requests {
        match promotion::image_of(source, request, desired, stack) {
            Some(id) => found.push(pinned_image(request, id, stack)?),
            None => unbuilt.push(request.image.as_str()),
        }
    }

    let images = pin(desired, found);
    Ok((
        images,
        promotion::pin_pulled(source, desired, &unbuilt, stack)?,
    ))
}

/// The service that has a build, the tag of its image, and that tag with the image's ID.
type Pinned = (String, String, String);

fn pinned_image(request: &Request, id: &str, stack: &Stack<'_>) -> Result<Pinned> {
    let name = &request.service;
    let digest = id
        .parse()
        .map_err(|_| Error::message(format!("the build of {name} returned no valid image ID")))?;
    let tag = tagged(&request.image)?;
    Ok((
        stack.scope(name),
        tag.familiar(),
        tag.with_digest(digest).familiar(),
    ))
}

fn tagged(image: &str) -> Result<Reference> {
    Ok(reference::parse(image)?.with_default_tag())
}

fn pin(desired: &mut Desired, built: Vec<Pinned>) -> Vec<String> {
    // Several builds may have the same tag, so a service prefers its own.
    let pinned = |service: &str, image: &str| {
        let tag = tagged(image).ok()?.familiar();
        let matches = built.iter().filter(|(_, other, _)| *other == tag);
        let best = matches.max_by_key(|(owner, ..)| owner == service);
        best.map(|(.., pinned)| pinned.clone())
    };
    for service in &mut desired.services {
        let spec = &mut service.spec;
        for step in &mut service.pre_start {
            if let Some(image) = pinned(&spec.name, &step.image) {
                step.image = image;
            }
        }
        if let Some(image) = pinned(&spec.name, spec.image()) {
            spec.labels.insert(IMAGE.to_owned(), image.clone());
            spec.container_mut().image = image;
        }
    }
    built.into_iter().map(|(.., pinned)| pinned).collect()
}

/// Returns the results in the order of the `requests`. The first failure cancels the other builds.
async fn run_all(
    cx: &Context,
    requests: &[Request],
    memory: u64,
) -> Result<Vec<(Rc<Recipe>, Built)>> {
    let limit = usize::try_from(memory / MEMORY_PER_BUILD)
        .map_or(MAX_BUILDS, |own| own.clamp(1, MAX_BUILDS));
    let (mut recipes, mut results) = (Vec::new(), BTreeMap::new());
    for batch in requests.chunk_by(|_, next| next.is_concurrent) {
        let (first, width) = (recipes.len(), batch.len().min(limit));
        // The connections of the next build open while these run.
        let is_last = first + batch.len() == requests.len();
        cx.open_connections((width + usize::from(!is_last)) * CONNECTIONS);
        if !is_last {
            cx.caller.expect_build(cx);
        }

        for request in batch {
            recipes.push(Rc::new(Recipe::of(request, &recipes[..first])));
        }
        let builds = (first..).zip(batch).map(|(index, request)| {
            run_one(cx, request, width > 1).map_ok(move |built| (index, built))
        });
        let finished: Vec<_> = stream::iter(builds)
            .buffer_unordered(width)
            .try_collect()
            .await?;
        results.extend(finished);
    }
    Ok(recipes.into_iter().zip(results.into_values()).collect())
}

async fn run_one(cx: &Context, request: &Request, is_beside_others: bool) -> Result<Built> {
    let (name, mut args) = (&request.service, request.args.clone());
    let target = args.platform.first().map(|name| format!(" for {name}"));
    cx.line(format!("Building {name}{}", target.unwrap_or_default()))?;
    if is_beside_others {
        args.prefix = format!("{name} | ");
    }

    cx.caller.build(cx, args).await.map_err(|error| {
        let after = format!("\nfailed to build the image of {name}; nothing was deployed");
        let hint = cx.caller.job().filter(|_| matches!(error, Error::Stopped { .. }));
        let hint = hint.map_or("", |_| "\nA private base image needs shoal project login. To use the leader's copy of one, follow with --allow image=REPOSITORY");
        error.wrap("", after + hint)
    })
}
