//! Finds a number of replicas that the nodes can never run, which is usually a typing error.

use shoal_api_types::wire::ServiceSpec;

use super::view::View;
use crate::model::hazard::{Hazard, Kind};

/// A count that does not grow is no hazard, so that it can be lowered in steps.
pub(super) fn beyond_capacity(
    view: &View<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Option<Hazard> {
    let (count, limit, name) = (new.mode.replicas()?, view.max_replicas?, &new.name);
    let before = old.and_then(|old| old.mode.replicas()).unwrap_or(0);

    (count > limit.max(before)).then(|| {
        let text = format!(
            "{name} would have {count} replicas, but the nodes can run at most {limit} of one \
             service. Lower the number, or add nodes first"
        );
        Hazard::new(Kind::Replicas, &format!("{name}:{count}"), name, &text)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{super::find, *};

    #[test]
    fn only_a_count_that_grows_beyond_the_capacity_of_the_nodes_is_a_hazard() {
        let spec = |replicas: u64| -> ServiceSpec {
            from_value(json!({"Name": "s_web", "Mode": {"Replicated": {"Replicas": replicas}}}))
                .unwrap()
        };

        for (old, new, max_replicas, expected) in [
            (3, 256, Some(256), None),
            (3, 3000, Some(256), Some("replicas:s_web:3000")),
            (3000, 2000, Some(256), None),
            (3, 3000, None, None),
        ] {
            let view = View {
                max_replicas,
                ..View::of_update(&spec(old), &spec(new))
            };
            let ids: Vec<String> = find(&view).into_iter().map(|hazard| hazard.id).collect();
            assert_eq!(ids, Vec::from_iter(expected), "{old} to {new}");
        }
    }
}
