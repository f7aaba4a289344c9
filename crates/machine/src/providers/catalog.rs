//! Chooses among the server types of a cloud. This module is pure.

use std::collections::BTreeSet;

use crate::{
    error::{MachineError, Result},
    model::{Hardware, Quote},
};

/// Builds run on the servers too, and need this much.
const DEFAULT_MEMORY_GB: f64 = 2.0;
/// The number of types that an error suggests.
const SUGGESTED: usize = 6;

/// A server type in one location.
pub(super) struct Offer {
    pub(super) kind: String,
    pub(super) location: String,
    pub(super) cores: u32,
    pub(super) memory_gb: f64,
    pub(super) disk_gb: u64,
    pub(super) monthly: f64,
    /// It is current, and has the most common processor.
    pub(super) is_ordinary: bool,
}

/// Without a type in `wish`, chooses the cheapest ordinary one. `price` formats an amount.
pub(super) fn choose(
    mut offers: Vec<Offer>,
    wish: &Hardware,
    (location, image): (&str, &str),
    price: impl Fn(f64) -> String,
) -> Result<Quote> {
    let or =
        |wished: &str, default: &str| if wished.is_empty() { default } else { wished }.to_owned();
    let location = or(&wish.location, location);
    offers.sort_by(|a, b| a.monthly.total_cmp(&b.monthly));
    let here = || offers.iter().filter(|own| own.location == location);
    let ordinary = || here().filter(|own| own.is_ordinary && own.memory_gb >= DEFAULT_MEMORY_GB);

    let chosen = match wish.kind.as_str() {
        "" => ordinary().next(),
        kind => here().find(|own| own.kind == kind),
    };
    if let Some(own) = chosen {
        return Ok(Quote {
            description: format!(
                "{} CPUs, {} GB of memory, {} GB of disk",
                own.cores, own.memory_gb, own.disk_gb
            ),
            price: price(own.monthly),
            hardware: Hardware {
                kind: own.kind.clone(),
                image: or(&wish.image, image),
                location: own.location.clone(),
            },
        });
    }

    let kind = &wish.kind;
    let suitable = offers
        .iter()
        .filter(|own| kind.is_empty() || own.kind == *kind);
    let places = Vec::from_iter(
        suitable
            .map(|own| own.location.as_str())
            .collect::<BTreeSet<_>>(),
    )
    .join(", ");
    Err(MachineError::Refused(if places.is_empty() {
        let cheapest: Vec<_> = ordinary()
            .take(SUGGESTED)
            .map(|own| own.kind.as_str())
            .collect();
        format!(
            "there is no server type {kind:?}. For --type, the cheapest in {location} are: {}",
            cheapest.join(", ")
        )
    } else {
        format!(
            "{} not available in {location:?}. For --location, choose one of: {places}",
            or(kind, "servers are") + if kind.is_empty() { "" } else { " is" }
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_the_cheapest_ordinary_type_and_errors_name_alternatives() {
        let choose = |kind: &str, location: &str| {
            let offers = [
                ("big", "a", 8.0, true),
                ("tiny", "a", 1.0, true),
                ("arm", "a", 3.0, false),
                ("small", "a", 4.0, true),
                ("big", "b", 8.0, true),
            ];
            let offers = offers.map(|(kind, location, size, is_ordinary)| Offer {
                kind: kind.to_owned(),
                location: location.to_owned(),
                cores: 2,
                memory_gb: size,
                disk_gb: 40,
                monthly: size,
                is_ordinary,
            });
            let wish = Hardware {
                kind: kind.to_owned(),
                location: location.to_owned(),
                image: String::new(),
            };
            let quote = choose(offers.into(), &wish, ("a", "debian"), |amount| {
                amount.to_string()
            });
            quote.map_or_else(|error| error.to_string(), |own| own.hardware.kind)
        };
        assert_eq!(
            [choose("", ""), choose("", "b"), choose("arm", "")],
            ["small", "big", "arm"]
        );
        assert!(choose("huge", "").ends_with("the cheapest in a are: small, big"));
        assert!(choose("small", "b").ends_with("choose one of: a"));
        assert!(choose("", "c").ends_with("choose one of: a, b"));
    }
}
