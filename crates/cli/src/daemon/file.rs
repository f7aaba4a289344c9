//! Translates the keys of a `daemon.json` into the values of their flags.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Map, Value};

use super::keys::Form;

/// Parses the file into its keys. Keys of `proxies` become `proxies.NAME`, and `null` counts as absent.
pub(super) fn keys(text: &str) -> Result<Map<String, Value>> {
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Ok(Map::new());
    }
    let mut keys: Map<String, Value> = serde_json::from_str(text).context("invalid JSON")?;
    keys.retain(|_, value| !value.is_null());
    if let Some(proxies) = keys.remove("proxies") {
        for (name, value) in object(&proxies).context("proxies")? {
            keys.insert(format!("proxies.{name}"), value.clone());
        }
    }
    Ok(keys)
}

/// Returns one flag value for each item of `value`. Empty strings and zeros are skipped, because dockerd treats them as unset.
pub(super) fn flag_values(form: Form, value: &Value) -> Result<Vec<String>> {
    Ok(match (form, value) {
        (Form::Bool, Value::Bool(on)) => vec![on.to_string()],
        (Form::Bool, _) => bail!("expected true or false"),
        (Form::Number | Form::Size, Value::Number(number)) => {
            Vec::from_iter((number.as_u64() != Some(0)).then(|| number.to_string()))
        }
        (Form::Number, _) => bail!("expected a number"),
        (Form::Text | Form::Size, _) => {
            Vec::from_iter(Some(string(value)?).filter(|text| !text.is_empty()))
        }
        (Form::List, _) => each(array(value)?, string)?,
        (Form::Map, _) => pairs(value)?,
        (Form::Pools, _) => each(array(value)?, |pool| {
            let base = string(field(pool, "base")).context("base")?;
            let size = field(pool, "size").as_u64();
            let size = size.context("size: expected a number")?;
            Ok(format!("base={base},size={size}"))
        })?,
        (Form::Ulimits, _) => each(object(value)?, |(name, limit)| {
            object(limit).with_context(|| name.clone())?;
            let number = |key| match field(limit, key) {
                Value::Null => Ok(0),
                value => value
                    .as_i64()
                    .with_context(|| format!("{name}.{key}: expected a number")),
            };
            Ok(format!("{name}={}:{}", number("Soft")?, number("Hard")?))
        })?,
        (Form::Runtimes, _) => each(object(value)?, |(name, runtime)| {
            for key in ["runtimeArgs", "runtimeType", "options"] {
                ensure!(
                    is_empty(field(runtime, key)),
                    "{name}.{key} is not supported; set \"path\" to a script that runs the runtime with its options"
                );
            }
            let path = string(field(runtime, "path")).with_context(|| format!("{name}.path"))?;
            Ok(format!("{name}={path}"))
        })?,
        (Form::NetworkOptions, _) => {
            let mut values = Vec::new();
            for (driver, options) in object(value)? {
                let options = pairs(options).with_context(|| driver.clone())?;
                values.extend(options.iter().map(|option| format!("{driver}={option}")));
            }
            values
        }
    })
}

pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn each<T>(
    items: impl IntoIterator<Item = T>,
    read: impl Fn(T) -> Result<String>,
) -> Result<Vec<String>> {
    items.into_iter().map(read).collect()
}

fn pairs(value: &Value) -> Result<Vec<String>> {
    each(object(value)?, |(key, value)| {
        let value = string(value).with_context(|| key.clone())?;
        Ok(format!("{key}={value}"))
    })
}

/// Looks a field up in any letter case, as Go does.
fn field<'a>(value: &'a Value, name: &str) -> &'a Value {
    let mut fields = value.as_object().into_iter().flatten();
    let found = fields.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

fn string(value: &Value) -> Result<String> {
    Ok(value.as_str().context("expected a string")?.to_owned())
}

fn array(value: &Value) -> Result<&Vec<Value>> {
    value.as_array().context("expected a list")
}

fn object(value: &Value) -> Result<&Map<String, Value>> {
    value.as_object().context("expected an object")
}
