//! Renders the routes and their objects as Markdown.

use super::{
    operation::{Body, Operation, Parameter, objects},
    sections::Section,
};
use crate::wire::schema::{Field, Schema};

/// The objects that the page leaves to Docker's API reference.
const DOCKER_OBJECTS: [&str; 4] = ["NetworkCreate", "SecretSpec", "ServiceSpec", "Volume"];

pub(super) fn render(sections: &[Section]) -> String {
    let mut blocks = Vec::new();
    for section in sections {
        blocks.push(format!("## {}", section.title));
        blocks.push(section.guides.to_owned());
        blocks.extend(section.operations.iter().flat_map(route));
    }

    blocks.push("## Objects".to_owned());
    blocks.push("A response omits a field that is marked `?` if it is empty or zero.".to_owned());
    let operations = sections.iter().flat_map(|section| &section.operations);
    let bodies = operations.flat_map(|operation| [operation.request, operation.response]);
    for (name, (doc, fields)) in objects(bodies, &DOCKER_OBJECTS) {
        let items: Vec<_> = fields.iter().map(field).collect();
        blocks.extend([
            format!("### {name} object"),
            doc.to_owned(),
            items.join("\n"),
        ]);
    }

    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

fn route(operation: &Operation) -> [String; 4] {
    let (method, path) = operation.method_and_path();
    let (role, status) = (operation.role, operation.status);
    let limit = if operation.allows_stack_tokens || role == "admin" {
        ""
    } else {
        " without `--stack`"
    };

    let mut facts = vec![format!("**Role:** `{role}`{limit}.")];
    facts.extend(body(operation.request).map(|request| format!("**Body:** {request}.")));
    facts.push(match body(operation.response) {
        Some(response) => format!("**Response:** {status}, {response}."),
        None => format!("**Response:** {status}."),
    });

    let parameters: Vec<_> = operation.parameters.iter().map(parameter).collect();
    [
        format!("### `{method} {path}`"),
        operation.doc.to_owned(),
        parameters.join("\n"),
        facts.join(" "),
    ]
}

fn parameter(parameter: &Parameter) -> String {
    let kind = match parameter.location {
        "header" => "header".to_owned(),
        _ => type_name(parameter.schema),
    };
    let required = if parameter.is_required {
        ", required"
    } else {
        ""
    };
    format!(
        "- `{}` ({kind}{required}): {}",
        parameter.name, parameter.doc
    )
}

fn field(field: &'static Field) -> String {
    let mark = if field.is_optional() { "?" } else { "" };
    let item = format!("- `{}`{mark} ({})", field.name, type_name(field.schema()));
    match field.doc.trim() {
        "" => item,
        doc => format!("{item}: {doc}"),
    }
}

fn body(body: Body) -> Option<String> {
    match body {
        Body::Empty => None,
        Body::Json(schema) => Some(type_name(schema)),
        Body::Raw(media_type) => Some(format!("`{media_type}`")),
    }
}

fn type_name(schema: Schema) -> String {
    match schema {
        Schema::Any => "any".to_owned(),
        Schema::Boolean => "boolean".to_owned(),
        Schema::Integer => "integer".to_owned(),
        Schema::Number => "number".to_owned(),
        Schema::String => "string".to_owned(),
        Schema::Time => "time".to_owned(),
        Schema::Base64 => "base64".to_owned(),
        Schema::Enum(values) => type_name(Schema::OpenEnum(values())),
        Schema::OpenEnum(values) => format!("`{}`", values.join("`, `")),
        Schema::Nullable(inner) => format!("null or {}", type_name(*inner)),
        Schema::Array(item) => format!("array of {}", type_name(*item)),
        Schema::Map(item) => format!("map of {}", type_name(*item)),
        Schema::Object { name, .. } if DOCKER_OBJECTS.contains(&name) => format!("Docker's {name}"),
        Schema::Object { name, .. } => format!("[{name}](#{}-object)", name.to_lowercase()),
    }
}
