//! Adds names to error messages. It suggests a similar name for an object that was not found, and shows the names of the
//! containers and nodes that an error mentions by ID.

use shoal_api_types::{
    client::{Client, Filters},
    wire::{ErrorCode, ObjectRef},
};
use shoal_project::text::human;

use crate::{
    error::CliError,
    names::{self, Kind, TIMEOUT},
    spelling::nearest,
};

/// Pairs of kinds that users confuse: the requested kind, and the kind to search for a suggestion.
const MISTAKEN: [(Kind, Kind, &str); 6] = [
    (Kind::Image, Kind::Container, "container"),
    (Kind::Container, Kind::Service, "service"),
    (Kind::Container, Kind::Image, "image"),
    (Kind::Service, Kind::Container, "container"),
    (Kind::Service, Kind::Stack, "stack"),
    (Kind::Stack, Kind::Service, "service"),
];

/// Adds name suggestions to `error`. It stops at the first missing object, because each suggestion costs requests to the
/// daemon.
pub(crate) async fn with_names(api: &Client, mut error: CliError) -> CliError {
    for body in error.bodies() {
        let hint = match &body.object {
            Some(object) => similar(api, object).await,
            None if body.code == Some(ErrorCode::InUse) => {
                tokio::time::timeout(TIMEOUT, users(api, &body.message))
                    .await
                    .ok()
            }
            None => continue,
        };
        body.message.extend(hint);
        if body.object.is_some() {
            break;
        }
    }
    error
}

/// Suggests an object of another kind with the same name, or else one with a similar name.
async fn similar(api: &Client, missing: &ObjectRef) -> Option<String> {
    let (kind, name) = (kind_named(&missing.kind)?, missing.name.as_str());
    if kind == Kind::Container
        && let Some(hint) = Box::pin(crate::project::hints::for_container(api, name)).await
    {
        return Some(hint);
    }

    let same_kind = names::list(api, kind).await;
    let near = closest(kind, name, &same_kind);
    for (_, other, word) in MISTAKEN.iter().filter(|(asked, ..)| *asked == kind) {
        // Prefer a similar container name to a matching image, because containers are often named after their images.
        if *other == Kind::Image && near.is_some() {
            continue;
        }
        let known = names::list(api, *other).await;
        if known
            .iter()
            .any(|known| without_latest(known) == without_latest(name))
        {
            let article = if *other == Kind::Image { "an" } else { "a" };
            return Some(format!(
                "\n{name} is {article} {word}: see shoal {word} --help"
            ));
        }
    }
    near.map(|near| format!("\nDid you mean {near}?"))
}

/// Returns a line with the name of each container and node whose ID appears in `error`.
async fn users(api: &Client, error: &str) -> String {
    let containers = api.containers(true).await.unwrap_or_default();
    let nodes = api.nodes(&Filters::default()).await.unwrap_or_default();
    let containers = containers
        .iter()
        .map(|container| (&container.id, container.name()));
    let nodes = nodes
        .iter()
        .map(|node| (&node.id, node.description.hostname.as_str()));
    let users = containers
        .chain(nodes)
        .filter(|(id, _)| !id.is_empty() && error.contains(*id));
    let lines: Vec<String> = users
        .map(|(id, name)| format!("\n{} is {name}", human::short_id(id)))
        .collect();
    lines.concat()
}

/// Extends the error of a failed pull by suggesting a local image whose name is similar to `name`.
pub(crate) async fn with_images(api: &Client, name: &str, error: CliError) -> CliError {
    let known = names::list(api, Kind::Image).await;
    match closest(Kind::Image, name, &known) {
        Some(near) => error.wrap("", format!("\nDid you mean the local image {near}?")),
        None => error,
    }
}

/// Returns the known name that equals `name` with a stack or Compose project prefix, or else the most similar known name.
fn closest<'a>(kind: Kind, name: &str, known: &'a [String]) -> Option<&'a str> {
    let mut known = known.iter().map(String::as_str);
    let in_stack = format!("_{name}");
    if kind == Kind::Image {
        let (name, known) = (without_latest(name), known.map(without_latest));
        let tagged = |known: &&str| {
            known
                .rsplit_once(':')
                .is_some_and(|(front, _)| front == name)
        };
        return known.clone().find(tagged).or_else(|| nearest(name, known));
    }
    // The user may have typed the name of the stack's file instead of the stack's name.
    let stem = name
        .strip_suffix(".yml")
        .or_else(|| name.strip_suffix(".yaml"));
    let near = known
        .clone()
        .find(|known| Some(*known) == stem)
        .or_else(|| nearest(name, known.clone()));
    let in_project = format!("-{name}-");
    known
        .find(|known| known.ends_with(&in_stack) || known.contains(&in_project))
        .or(near)
}

/// Removes the default tag.
fn without_latest(image: &str) -> &str {
    image.strip_suffix(":latest").unwrap_or(image)
}

fn kind_named(kind: &str) -> Option<Kind> {
    Some(match kind {
        "config" => Kind::Config,
        "container" => Kind::Container,
        "image" => Kind::Image,
        "stack" => Kind::Stack,
        "volume" => Kind::Volume,
        "network" => Kind::Network,
        "node" => Kind::Node,
        "object" => Kind::Any,
        "secret" => Kind::Secret,
        "service" => Kind::Service,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_is_suggested() {
        let known = ["shop_api", "apis", "shoal/hello:latest"].map(str::to_owned);
        assert_eq!(closest(Kind::Service, "api", &known), Some("shop_api"));
        assert_eq!(
            closest(Kind::Image, "shoal/helo:latest", &known),
            Some("shoal/hello")
        );
        assert_eq!(
            closest(Kind::Image, "app:latest", &["app:1".to_owned()]),
            Some("app:1")
        );
        assert_eq!(
            closest(Kind::Container, "db", &["shop-db-1".to_owned()]),
            Some("shop-db-1")
        );
        assert_eq!(closest(Kind::Service, "APIS", &known), Some("apis"));
    }
}
