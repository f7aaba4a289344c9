//! `--generic-resource KIND=COUNT` and `KIND=NAME` (SwarmKit `genericresource.Parse`).

use std::collections::BTreeMap;

use shoal_api_types::wire;
use shoal_project::model::spec::discrete;
use shoal_types::spec::GenericResource;

use super::BadValue;

/// Checks the form of one flag.
pub(crate) fn entry(text: &str) -> Result<String, BadValue> {
    if text.contains('=') {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(format!(
            "invalid generic-resource format `{text}` expected `name=value`"
        )))
    }
}

fn invalid(why: String) -> BadValue {
    BadValue::new(format!("invalid generic resource specification: {why}"))
}

/// Splits `KIND=VALUE`.
fn term(entry: &str) -> Result<(&str, &str), BadValue> {
    match entry.split_once('=') {
        Some((kind, value)) if !kind.is_empty() && !value.is_empty() => Ok((kind, value)),
        _ => Err(invalid(format!(
            "incorrect term {entry}, missing '=' or malformed expression"
        ))),
    }
}

/// Parses the resources that a service requests: at most one count of each kind, and any resources by name.
pub(crate) fn resources(entries: &[String]) -> Result<Vec<wire::GenericResource>, BadValue> {
    let (mut resources, mut counted) = (Vec::new(), Vec::new());
    for entry in entries {
        let (kind, value) = term(entry)?;
        let Ok(count) = value.parse::<i64>() else {
            let (kind, value) = (kind.to_owned(), value.to_owned());
            resources.push(wire::GenericResource {
                named: Some(wire::NamedResource { kind, value }),
                discrete: None,
            });
            continue;
        };
        if count < 0 {
            return Err(invalid(format!("cannot ask for negative resource {kind}")));
        }
        if counted.contains(&kind) {
            return Err(invalid(format!(
                "inconsistent: {kind} appears more than once"
            )));
        }
        counted.push(kind);
        resources.push(discrete(kind, count));
    }
    Ok(resources)
}

/// Parses `--node-generic-resource`: either `KIND=COUNT` once, or `KIND=NAME` for each resource of a kind.
pub fn of_node(entries: &[String]) -> Result<Vec<GenericResource>, BadValue> {
    let mut kinds: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for entry in entries.iter().flat_map(|entry| entry.split(',')) {
        let (kind, value) = term(entry)?;
        let values = kinds.entry(kind).or_default();
        if !values.contains(&value) {
            values.push(value);
        }
    }
    let mut resources = Vec::new();
    for (kind, values) in kinds {
        let kind = kind.to_owned();
        match values.as_slice() {
            [count] if count.parse::<i64>().is_ok() => {
                let count = count.parse::<u64>();
                let negative = |_| invalid(format!("cannot ask for negative resource {kind}"));
                let count = count.map_err(negative)?;
                resources.push(GenericResource::Discrete { kind, count });
            }
            names if names.iter().any(|name| name.parse::<i64>().is_ok()) => {
                let names = names.join(",");
                return Err(invalid(format!(
                    "mixed discrete and named resources in expression '{kind}={names}'"
                )));
            }
            names => resources.extend(names.iter().map(|name| GenericResource::Named {
                kind: kind.clone(),
                value: (*name).to_owned(),
            })),
        }
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resources_are_counted() {
        assert_eq!(
            json!(resources(&["GPU=2".into()]).unwrap()[0]),
            json!({"DiscreteResourceSpec": {"Kind": "GPU", "Value": 2}})
        );
        assert_eq!(
            json!(resources(&["GPU=UUID1".into()]).unwrap()[0]),
            json!({"NamedResourceSpec": {"Kind": "GPU", "Value": "UUID1"}})
        );
        assert!(entry("GPU").is_err());
        assert_eq!(of_node(&[]), Ok(Vec::new()));
        let node = of_node(&["GPU=a".into(), "SSD=3".into(), "GPU=b,GPU=a".into()]).unwrap();
        let gpu = |value: &str| GenericResource::Named {
            kind: "GPU".into(),
            value: value.into(),
        };
        let ssd = GenericResource::Discrete {
            kind: "SSD".into(),
            count: 3,
        };
        assert_eq!(node, [gpu("a"), gpu("b"), ssd]);
        for wrong in ["GPU", "=1", "GPU=", "GPU=-1", "GPU=1,GPU=a"] {
            assert!(of_node(&[wrong.into()]).is_err(), "{wrong}");
        }
        assert!(resources(&["GPU=1".into(), "GPU=2".into()]).is_err());
    }
}
