//! Adds names to errors: one that there is where one was not found, and those of ids.

use crate::{
    api::{Api, Request},
    cli::nearest,
    complete::{Kind, PATIENCE, list_names},
    error::CliError,
    json::text,
    output::human,
};

/// What is asked for, and what may have that name instead.
const MISTAKEN: [(Kind, Kind, &str); 6] = [
    (Kind::Image, Kind::Container, "container"),
    (Kind::Container, Kind::Service, "service"),
    (Kind::Container, Kind::Image, "image"),
    (Kind::Service, Kind::Container, "container"),
    (Kind::Service, Kind::Stack, "stack"),
    (Kind::Stack, Kind::Service, "service"),
];

/// `error`, with the name that is most like one that was not found.
pub(crate) async fn with_names(api: &Api, error: CliError) -> CliError {
    let text = error.to_string();
    if text.contains(" in use") {
        let users = tokio::time::timeout(PATIENCE, users(api, &text)).await;
        return with_hint(error, &users.unwrap_or_default());
    }
    let Some((kind, name)) = text.lines().find_map(missing) else {
        return error;
    };
    let names = async |kind| {
        let known = tokio::time::timeout(PATIENCE, list_names(api, kind)).await;
        known.unwrap_or_default()
    };
    let alike = names(kind).await;
    let near = meant(kind, name, &alike);
    for (_, other, word) in MISTAKEN.iter().filter(|(asked, ..)| *asked == kind) {
        // Containers are often called after their images.
        if *other == Kind::Image && near.is_some() {
            continue;
        }
        let known = names(*other).await;
        if known.iter().any(|known| plain(known) == plain(name)) {
            let article = if *other == Kind::Image { "an" } else { "a" };
            return with_hint(
                error,
                &format!("\n{name} is {article} {word}: see shoal {word} --help"),
            );
        }
    }
    match near {
        Some(near) => with_hint(error, &format!("\nDid you mean {near}?")),
        None => error,
    }
}

/// A line with the name of each container and node whose id stands in `error`.
async fn users(api: &Api, error: &str) -> String {
    let containers = Request::get(&["containers", "json"]).flag("all", true);
    let mut lines = Vec::new();
    for (request, id, name) in [
        (containers, "/Id", "/Names/0"),
        (Request::get(&["nodes"]), "/ID", "/Description/Hostname"),
    ] {
        for user in api.list(request).await.unwrap_or_default() {
            let (id, name) = (text(&user, id), text(&user, name).trim_start_matches('/'));
            if !id.is_empty() && error.contains(id) {
                lines.push(format!("\n{} is {name}", human::short_id(id)));
            }
        }
    }
    lines.concat()
}

/// `error` of a pull, with an image of the node whose name is like `name`.
pub(crate) async fn with_images(api: &Api, name: &str, error: CliError) -> CliError {
    let known = tokio::time::timeout(PATIENCE, list_names(api, Kind::Image)).await;
    match meant(Kind::Image, name, &known.unwrap_or_default()) {
        Some(near) => with_hint(
            error,
            &format!("\nDid you mean {near}, which this node has?"),
        ),
        None => error,
    }
}

/// The one that has its stack's or Compose project's name before `name`, else the most alike.
fn meant<'a>(kind: Kind, name: &str, known: &'a [String]) -> Option<&'a str> {
    let mut known = known.iter().map(String::as_str);
    let in_stack = format!("_{name}");
    if kind == Kind::Image {
        let (name, known) = (plain(name), known.map(plain));
        let tagged = |known: &&str| {
            known
                .rsplit_once(':')
                .is_some_and(|(front, _)| front == name)
        };
        return known.clone().find(tagged).or_else(|| nearest(name, known));
    }
    // The file of a stack, for its name.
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

/// Without the tag that need not be typed.
fn plain(image: &str) -> &str {
    image.strip_suffix(":latest").unwrap_or(image)
}

fn with_hint(error: CliError, hint: &str) -> CliError {
    match error {
        error if hint.is_empty() => error,
        CliError::Refused { status, message } => CliError::Refused {
            status,
            message: message + hint,
        },
        // Before the line that points to the help.
        CliError::Ended { code, mut message } => {
            message.insert_str(message.find("\n\n").unwrap_or(message.len()), hint);
            CliError::Ended { code, message }
        }
        CliError::Message(message) => CliError::Message(message + hint),
        CliError::Several(mut errors) => {
            errors.push(CliError::message(hint.trim_start()));
            CliError::Several(errors)
        }
        other => other,
    }
}

/// What a line says is not there: `service web not found`, `No such container: web`.
fn missing(line: &str) -> Option<(Kind, &str)> {
    let last = |words: &str| words.rfind(' ').map_or(0, |at| at + 1);
    let (kind, name) = if let Some((_, name)) = line.split_once("othing found in stack: ") {
        ("stack", name)
    } else if let Some(front) = line.strip_suffix(": no such volume") {
        ("volume", &front[last(front)..])
    } else if let Some((kind, name)) = line.split_once(" not found: ") {
        (&kind[last(kind)..], name.split_whitespace().next()?)
    } else if let Some((front, _)) = line.split_once(" not found") {
        let (front, name) = front.rsplit_once(' ')?;
        (&front[last(front)..], name)
    } else {
        let at = line.to_ascii_lowercase().find("no such ")?;
        let (kind, rest) = line.get(at + "no such ".len()..)?.split_once(": ")?;
        (kind, rest.split_whitespace().next()?)
    };
    let kind = match kind {
        "config" => Kind::Config,
        "container" => Kind::Container,
        "image" => Kind::Image,
        "stack" => Kind::Stack,
        "volume" => Kind::Volume,
        "network" => Kind::Network,
        "node" => Kind::Node,
        "object" => Kind::Any,
        "secret" => Kind::Secret,
        "service" | "task or service" => Kind::Service,
        _ => return None,
    };
    Some((kind, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_say_what_is_missing() {
        for (line, expected) in [
            (
                "Error response from daemon: service webb not found",
                Some((Kind::Service, "webb")),
            ),
            (
                "Error response from daemon: No such container: a",
                Some((Kind::Container, "a")),
            ),
            ("no such service: x", Some((Kind::Service, "x"))),
            ("secret not found: x", Some((Kind::Secret, "x"))),
            ("error: no such object: x", Some((Kind::Any, "x"))),
            ("get dta: no such volume", Some((Kind::Volume, "dta"))),
            ("Nothing found in stack: s", Some((Kind::Stack, "s"))),
            ("executable file not found in $PATH", None),
            ("open /a: no such file or directory", None),
        ] {
            assert_eq!(missing(line), expected, "{line}");
        }
        let known = ["shop_api", "apis", "shoal/hello:latest"].map(str::to_owned);
        assert_eq!(meant(Kind::Service, "api", &known), Some("shop_api"));
        assert_eq!(
            meant(Kind::Image, "shoal/helo:latest", &known),
            Some("shoal/hello")
        );
        assert_eq!(
            meant(Kind::Image, "app:latest", &["app:1".to_owned()]),
            Some("app:1")
        );
        assert_eq!(
            meant(Kind::Container, "db", &["shop-db-1".to_owned()]),
            Some("shop-db-1")
        );
        assert_eq!(meant(Kind::Service, "APIS", &known), Some("apis"));
        let error = with_hint(CliError::message("a"), "\nDid you mean b?");
        assert_eq!(error.to_string(), "a\nDid you mean b?");
    }
}
