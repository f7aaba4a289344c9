//! Shortens the plan's lists of services.

use super::desired::Desired;

/// Lists of up to this length are never shortened.
const SHORT: usize = 3;

/// Joins `names`, or names the project's other services if these are far fewer.
pub(crate) fn of(names: &[String], desired: &Desired) -> String {
    let all = desired
        .services
        .iter()
        .map(|service| service.spec.name.as_str());
    let (listed, others): (Vec<_>, Vec<_>) =
        all.partition(|name| names.iter().any(|other| other == name));

    if listed.len() != names.len() || names.len() <= SHORT.max(others.len() + 1) {
        names.join(", ")
    } else if others.is_empty() {
        "all services".to_owned()
    } else {
        format!("all services except {}", others.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{desired, load};

    #[test]
    fn a_long_list_is_replaced_by_its_exceptions() {
        let text = "services: {a: &x {image: x}, b: *x , c: *x , d: *x , e: *x }";
        let (_root, mut loaded) = load(&[("compose.yaml", text)]);
        let desired = desired(&mut loaded);
        for (keys, expected) in [
            ("abc", "s_a, s_b, s_c"),
            ("abcd", "all services except s_e"),
            ("abcde", "all services"),
            ("abcdz", "s_a, s_b, s_c, s_d, s_z"),
        ] {
            let names: Vec<_> = keys.chars().map(|key| format!("s_{key}")).collect();
            assert_eq!(of(&names, &desired), expected);
        }
    }
}
