//! Validates JSON against the subset of JSON Schema that `docs/openapi.json` uses.
//!
//! Unlike a general validator, it rejects fields that the schema does not describe.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// Follows the `$ref` of `item`, if it has one.
pub(super) fn resolve<'a>(document: &'a Value, item: &'a Value) -> &'a Value {
    match item["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).expect(reference),
        None => item,
    }
}

pub(super) fn validate(document: &Value, schema: &Value, value: &Value) -> Result<()> {
    let schema = resolve(document, schema);
    if let Some(choices) = schema["anyOf"].as_array() {
        let matches = choices
            .iter()
            .any(|choice| validate(document, choice, value).is_ok());
        ensure!(matches, "{value} does not match {schema}");
    }
    if let Some(allowed) = schema["enum"].as_array() {
        ensure!(allowed.contains(value), "{value} does not match {schema}");
    }

    match (schema["type"].as_str(), value) {
        (None, _)
        | (Some("null"), Value::Null)
        | (Some("boolean"), Value::Bool(_))
        | (Some("number"), Value::Number(_))
        | (Some("string"), Value::String(_)) => {}
        (Some("integer"), Value::Number(number)) => {
            ensure!(!number.is_f64(), "expected integer, found {number}");
        }
        (Some("array"), Value::Array(items)) => {
            for item in items {
                validate(document, &schema["items"], item)?;
            }
        }
        (Some("object"), Value::Object(fields)) => {
            for name in schema["required"].as_array().into_iter().flatten() {
                ensure!(
                    fields.contains_key(name.as_str().unwrap()),
                    "{name} is missing"
                );
            }
            for (name, field) in fields {
                let described = schema["properties"]
                    .get(name)
                    .or_else(|| schema.get("additionalProperties"))
                    .with_context(|| format!("{name} is not described"))?;
                validate(document, described, field).with_context(|| name.clone())?;
            }
        }
        (Some(expected), _) => anyhow::bail!("expected {expected}, found {value}"),
    }
    Ok(())
}

#[test]
fn values_that_differ_from_the_schema_are_rejected() {
    let document = json!({"State": {"type": "string", "enum": ["ready"]}});
    let schema = json!({
        "type": "object",
        "required": ["Count"],
        "properties": {
            "Count": {"anyOf": [{"type": "integer"}, {"type": "null"}]},
            "States": {"type": "array", "items": {"$ref": "#/State"}},
        },
    });

    for (value, is_valid) in [
        (json!({"Count": 1, "States": ["ready"]}), true),
        (json!({"Count": null}), true),
        (json!({}), false),
        (json!({"Count": 1.5}), false),
        (json!({"Count": 1, "States": null}), false),
        (json!({"Count": 1, "States": ["down"]}), false),
        (json!({"Count": 1, "Extra": 1}), false),
    ] {
        let result = validate(&document, &schema, &value);
        assert_eq!(result.is_ok(), is_valid, "{value}: {result:?}");
    }
}
