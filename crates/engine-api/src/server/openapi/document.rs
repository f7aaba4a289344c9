//! Renders the OpenAPI 3.1 document.

use serde_json::{Value, json};

use super::{
    operation::{Body, Operation, objects},
    sections::Section,
};
use crate::{
    server::version,
    wire::{
        ErrorBody,
        schema::{Described, Field, Schema},
    },
};

const ERROR: Body = Body::Json(ErrorBody::SCHEMA);
const DESCRIPTION: &str = "The routes that Shoal adds to the Docker Engine API. `x-shoal-role` is \
    the lowest role that may use a route, and `x-shoal-stack-tokens` says whether a token that is \
    limited to a stack may use it. Later releases may add fields and enum values.";

pub(super) fn render(sections: &[Section]) -> Value {
    let mut paths = json!({});
    for section in sections {
        for operation in &section.operations {
            let (method, path) = operation.method_and_path();
            paths[path][method.to_lowercase()] = describe(operation, section.title);
        }
    }

    let operations = || sections.iter().flat_map(|section| &section.operations);
    let requests = objects(operations().map(|operation| operation.request), &[]);
    let bodies = operations().flat_map(|operation| [operation.request, operation.response, ERROR]);
    let mut schemas = json!({});
    for (name, (doc, fields)) in objects(bodies, &[]) {
        schemas[name] = with_doc(object(fields, requests.contains_key(name)), doc);
    }

    let error = json!({
        "description": "An error. Only `/health` reports its failure as text.",
        "content": {"application/json": {"schema": schema(ErrorBody::SCHEMA)}, "text/plain": {}},
    });
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Shoal", "version": version::MAX.to_string(), "description": DESCRIPTION},
        // The Unix socket needs no token.
        "security": [{"token": []}, {}],
        "paths": paths,
        "components": {
            "responses": {"Error": error},
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

fn describe(operation: &Operation, tag: &str) -> Value {
    assert!(!operation.doc.is_empty(), "describe {}", operation.route);

    let (_, path) = operation.method_and_path();
    let in_path = path.split('/').filter_map(|segment| {
        let name = segment.strip_prefix('{')?.strip_suffix('}')?;
        Some(json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}))
    });
    let others = operation.parameters.iter().map(|parameter| {
        json!({
            "name": parameter.name,
            "in": parameter.location,
            "required": parameter.is_required,
            "description": parameter.doc,
            "schema": schema(parameter.schema),
        })
    });
    let parameters: Vec<_> = in_path.chain(others).collect();

    let mut success = json!({"description": "Success."});
    if let Some(content) = content(operation.response) {
        success["content"] = content;
    }
    let mut responses = json!({"default": {"$ref": "#/components/responses/Error"}});
    responses[operation.status.to_string()] = success;

    let mut described = json!({
        "operationId": operation.id,
        "tags": [tag],
        "description": operation.doc,
        "parameters": parameters,
        "responses": responses,
        "x-shoal-role": operation.role,
        "x-shoal-stack-tokens": operation.allows_stack_tokens,
    });
    if let Some(content) = content(operation.request) {
        described["requestBody"] = json!({"required": true, "content": content});
    }
    described
}

fn content(body: Body) -> Option<Value> {
    match body {
        Body::Empty => None,
        Body::Json(value) => Some(json!({"application/json": {"schema": schema(value)}})),
        Body::Raw(media_type) => Some(json!({media_type: {}})),
    }
}

fn object(fields: &'static [Field], is_in_requests: bool) -> Value {
    let mut object = json!({"type": "object", "properties": {}});
    for field in fields {
        object["properties"][field.name] = with_doc(schema(field.schema()), field.doc.trim());
    }

    // A request may omit any field, which then has its zero value.
    if !is_in_requests {
        let required = fields.iter().filter(|field| !field.is_optional());
        object["required"] = required.map(|field| field.name).collect();
    }
    object
}

fn schema(value: Schema) -> Value {
    match value {
        Schema::Any => json!({}),
        Schema::Boolean => json!({"type": "boolean"}),
        Schema::Integer => json!({"type": "integer", "format": "int64"}),
        Schema::Number => json!({"type": "number"}),
        Schema::String => json!({"type": "string"}),
        Schema::Time => json!({"type": "string", "format": "date-time"}),
        Schema::Base64 => json!({"type": "string", "contentEncoding": "base64"}),
        Schema::Enum(values) => json!({"type": "string", "enum": values()}),
        Schema::OpenEnum(values) => json!({"type": "string", "examples": values}),
        Schema::Nullable(inner) => json!({"anyOf": [schema(*inner), {"type": "null"}]}),
        Schema::Array(item) => json!({"type": "array", "items": schema(*item)}),
        Schema::Map(item) => json!({"type": "object", "additionalProperties": schema(*item)}),
        Schema::Object { name, .. } => json!({"$ref": format!("#/components/schemas/{name}")}),
    }
}

fn with_doc(mut schema: Value, doc: &str) -> Value {
    if !doc.is_empty() {
        schema["description"] = doc.into();
    }
    schema
}
