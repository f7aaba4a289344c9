//! Builds a project's images, and pins the services to them.

use std::{path::PathBuf, rc::Rc};

use super::{build_recipe::Recipe, context::Context};
use crate::{
    error::{Error, Result},
    model::{build::CONNECTIONS, desired::Desired, reference, spec::IMAGE, stack::Stack},
    plan::provenance::Provenance,
    translate::{build_inputs::Doubts, builds::Request},
};

/// Runs the builds. Each service and `pre_start` step that names a built image then refers to its ID.
/// Returns those references, and adds the inputs of the builds to `doubts`.
pub(crate) async fn build(
    cx: &Context,
    requests: Vec<Request>,
    stack: &Stack<'_>,
    desired: &mut Desired,
    provenance: &mut Provenance,
    doubts: &mut Doubts,
) -> Result<Vec<String>> {
    let tagged = |image: &str| {
        reference::parse(image).map(shoal_image_name::reference::Reference::with_default_tag)
    };
    let mut built = Vec::new();
    let count = requests.len();
    let mut recipes = Vec::new();
    for (index, request) in requests.into_iter().enumerate() {
        // The connections of the next build open while this one runs.
        let builds = (count - index).min(2);
        cx.open_connections(builds * CONNECTIONS);
        if builds > 1 {
            cx.caller.expect_build(cx);
        }

        let name = &request.service;
        let target = request
            .args
            .platform
            .first()
            .map(|name| format!(" for {name}"));
        cx.line(format!("Building {name}{}", target.unwrap_or_default()))?;
        let recipe = Rc::new(Recipe::of(&request, &recipes));
        recipes.push(recipe.clone());
        let result = cx.caller.build(cx, request.args.clone()).await;
        let (id, inputs) = result.map_err(|error| {
            let after = format!("\nfailed to build the image of {name}; nothing was deployed");
            let hint = cx.caller.job().filter(|_| matches!(error, Error::Stopped { .. })).map_or("", |_| "\nA private base image needs shoal project login. To use the leader's copy of one, follow with --allow image=REPOSITORY");
            error.wrap("", after + hint)
        })?;
        doubts.add(&request.args, &*inputs);
        recipe.inputs.get_or_init(|| inputs);
        let digest = id.parse().map_err(|_| {
            Error::message(format!("the build of {name} returned no valid image ID"))
        })?;
        let tag = tagged(&request.image)?;
        let pinned = tag.clone().with_digest(digest).familiar();
        let context = PathBuf::from(&request.args.path);
        provenance.add(pinned.clone(), move || recipe.sources(context));
        built.push((stack.scope(name), tag.familiar(), pinned));
    }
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
    Ok(built.into_iter().map(|(.., pinned)| pinned).collect())
}
