//! Exposes a task's generic resources to its container as environment variables.

use std::collections::BTreeMap;

use shoal_types::spec::GenericResource;

/// Returns one variable per kind, such as `DOCKER_RESOURCE_GPU=a,b` or `DOCKER_RESOURCE_SSD=3` (SwarmKit
/// `genericresource.EnvFormat`).
pub(crate) fn resource_variables(assigned: &[GenericResource]) -> BTreeMap<String, String> {
    let mut variables: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for resource in assigned {
        let (kind, value) = match resource {
            GenericResource::Named { kind, value } => (kind, value.clone()),
            GenericResource::Discrete { kind, count } => (kind, count.to_string()),
        };
        let name = format!("DOCKER_RESOURCE_{}", kind.to_uppercase());
        variables.entry(name).or_default().push(value);
    }
    let join = |(name, values): (String, Vec<String>)| (name, values.join(","));
    variables.into_iter().map(join).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_variable() {
        let named = |value: &str| GenericResource::Named {
            kind: "gpu".to_owned(),
            value: value.to_owned(),
        };
        let counted = GenericResource::Discrete {
            kind: "SSD".to_owned(),
            count: 3,
        };
        let variables = resource_variables(&[named("a"), counted, named("b")]);
        let local: Vec<String> = variables.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(local, ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=3"]);
    }
}
