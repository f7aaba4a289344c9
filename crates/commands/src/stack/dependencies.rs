//! Orders services by `depends_on`.

use std::collections::{BTreeMap, BTreeSet};

/// The dependencies of each service. Every dependency must also be a key.
pub(super) type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Services that depend on each other. Each one depends on the next, and the last is the first again.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cycle<'a>(pub(super) Vec<&'a str>);

/// Groups the services into waves, each sorted by name. A service is in the first wave after all of its dependencies, so
/// that a slow dependency delays as few services as possible.
pub(super) fn waves(mut graph: Graph<'_>) -> Result<Vec<Vec<&str>>, Cycle<'_>> {
    let mut dependants: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut wave = Vec::new();
    for (&service, dependencies) in &graph {
        if dependencies.is_empty() {
            wave.push(service);
        }
        for &dependency in dependencies {
            dependants.entry(dependency).or_default().push(service);
        }
    }
    let mut waves = Vec::new();
    while !wave.is_empty() {
        let mut next = Vec::new();
        for &service in &wave {
            graph.remove(service);
            for dependant in dependants.remove(service).unwrap_or_default() {
                if let Some(left) = graph.get_mut(dependant)
                    && left.remove(service)
                    && left.is_empty()
                {
                    next.push(dependant);
                }
            }
        }
        next.sort_unstable();
        waves.push(std::mem::replace(&mut wave, next));
    }
    if graph.is_empty() {
        Ok(waves)
    } else {
        Err(cycle(&graph))
    }
}

/// Finds a cycle in a graph in which every service has a dependency.
fn cycle<'a>(graph: &Graph<'a>) -> Cycle<'a> {
    let (mut path, mut seen) = (Vec::new(), BTreeMap::new());
    let mut next = graph.keys().next().copied();
    while let Some(service) = next {
        path.push(service);
        if let Some(start) = seen.insert(service, path.len() - 1) {
            path.drain(..start);
            break;
        }
        next = graph.get(service).and_then(|left| left.first().copied());
    }
    Cycle(path)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn each_service_directly_follows_its_last_dependency_or_a_real_cycle_is_named() {
        const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
        let (mut ordered, mut cyclic) = (0, 0);
        for seed in 0..500 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut some = || -> BTreeSet<&str> {
                let names = NAMES.into_iter();
                names.filter(|_| rng.random_bool(0.12)).collect()
            };
            let graph: Graph<'_> = NAMES.into_iter().map(|name| (name, some())).collect();
            match waves(graph.clone()) {
                Ok(waves) => {
                    ordered += 1;
                    assert_eq!(waves.concat().len(), NAMES.len(), "seed {seed}");
                    let wave = |name: &str| waves.iter().position(|w| w.contains(&name)).unwrap();
                    for (service, dependencies) in &graph {
                        let after = dependencies.iter().map(|name| wave(name) + 1).max();
                        assert_eq!(wave(service), after.unwrap_or(0), "seed {seed}");
                    }
                }
                Err(Cycle(path)) => {
                    cyclic += 1;
                    assert!(path.len() > 1 && path.first() == path.last(), "seed {seed}");
                    let is_edge = |pair: &[&str]| graph[pair[0]].contains(pair[1]);
                    assert!(path.windows(2).all(is_edge), "seed {seed}");
                }
            }
        }
        assert!(ordered > 50 && cyclic > 50, "{ordered} and {cyclic}");
    }
}
