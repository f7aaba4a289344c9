//! Limits the certificates of removed previews. Other certificates without a route stay until they
//! expire, but previews would add one for each pull request.

use std::{cmp::Reverse, collections::BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::object::{Certificate, kind};

/// Marks a certificate whose last route belonged to a preview.
const LABEL: &str = "shoal.removed-preview";
/// The newest stay, so that a preview that returns uses none of the CA's limits.
const KEPT: usize = 20;

/// Returns the changes that mark the certificates of a preview that is being removed.
pub(crate) fn mark(state: &State, stack: &str) -> Vec<Change> {
    let routes = state
        .services_in_stack(stack)
        .flat_map(|service| &service.spec.extensions.routes);
    let hosts: BTreeSet<&str> = routes.map(|route| &*route.host).collect();

    let certificates = hosts
        .into_iter()
        .filter_map(|host| state.get_by_name::<kind::Certificate>(host));
    let changes = certificates.map(|stored| {
        let mut marked = Certificate::clone(stored);
        marked.labels.insert(LABEL.to_owned(), stack.to_owned());
        Change::update_named(stored.meta.version, marked.into())
    });
    changes.collect()
}

/// Returns the names of the marked certificates beyond the limit. `routed` hosts do not count.
pub(super) fn surplus<'a>(state: &'a State, routed: &BTreeSet<&str>) -> BTreeSet<&'a str> {
    let mut unused: Vec<_> = state
        .list::<kind::Certificate>()
        .filter(|own| own.labels.contains_key(LABEL) && !routed.contains(own.name.as_str()))
        .collect();
    unused.sort_by_key(|own| Reverse(own.meta.version));
    unused
        .into_iter()
        .skip(KEPT)
        .map(|own| own.name.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::Command;
    use shoal_types::{
        Id, Timestamp, Version,
        object::CertificateState,
        spec::{Route, STACK_LABEL, ServiceMode},
    };

    use super::*;
    use crate::testing::{cluster_changes, service_id, service_spec};

    fn apply(state: &mut State, changes: Vec<Change>) {
        let (version, at) = (Version(state.version().0 + 1), Timestamp(1));
        state.apply(version, &Command { at, changes }).unwrap();
    }

    #[test]
    fn only_the_oldest_certificates_of_removed_previews_are_surplus() {
        let mut state = State::default();
        apply(&mut state, cluster_changes());
        for number in 0..23 {
            let (stack, host) = (format!("pr-{number}"), format!("pr-{number}.example.com"));
            let mut spec = Box::new(service_spec(&stack, ServiceMode::Global));
            spec.labels.insert(STACK_LABEL.to_owned(), stack.clone());
            spec.extensions
                .routes
                .push(Route::parse("", &format!("{host}:80")).unwrap());
            let certificate = Certificate::new(
                Id::from_random([number; 17]),
                host,
                CertificateState::default(),
            );
            let id = service_id(number.into());
            apply(
                &mut state,
                vec![
                    Change::CreateService { id, spec },
                    Change::create_named(certificate),
                ],
            );

            if number > 0 {
                let changes = mark(&state, &stack);
                apply(&mut state, changes);
            }
        }

        let routed = ["pr-1.example.com"].into();
        assert_eq!(surplus(&state, &routed), ["pr-2.example.com"].into());
    }
}
