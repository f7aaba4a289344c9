//! Orders services by `depends_on`.

use std::collections::{BTreeMap, BTreeSet};

/// The dependencies of each service. Every dependency must also be a key.
pub(crate) type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Services that depend on each other. Each one depends on the next, and the last is the first again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cycle<'a>(pub(crate) Vec<&'a str>);

/// Groups the services into waves, each sorted by name. A service is in the first wave after all of its dependencies, so
/// that a slow dependency delays as few services as possible. The dependencies in the returned cycles are ignored.
pub(crate) fn waves(mut graph: Graph<'_>) -> (Vec<Vec<&str>>, Vec<Cycle<'_>>) {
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
    let (mut waves, mut cycles) = (Vec::new(), Vec::new());
    while !graph.is_empty() {
        let mut resolved = Vec::new();
        if wave.is_empty() {
            let cycle = cycle(&graph);
            resolved.extend(cycle.edges());
            cycles.push(cycle);
        } else {
            for &service in &wave {
                graph.remove(service);
                let all = dependants.remove(service).unwrap_or_default();
                resolved.extend(all.into_iter().map(|dependant| (dependant, service)));
            }
            wave.sort_unstable();
            waves.push(std::mem::take(&mut wave));
        }
        for (dependant, dependency) in resolved {
            if let Some(left) = graph.get_mut(dependant)
                && left.remove(dependency)
                && left.is_empty()
            {
                wave.push(dependant);
            }
        }
    }
    (waves, cycles)
}

impl<'a> Cycle<'a> {
    /// Returns each service with its dependency.
    pub(crate) fn edges(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.windows(2).map(|pair| (pair[0], pair[1]))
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
    fn each_service_follows_its_dependencies_except_those_in_a_reported_cycle() {
        const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
        let mut cyclic = 0;
        for seed in 0..500 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut some = || -> BTreeSet<&str> {
                let names = NAMES.into_iter();
                names.filter(|_| rng.random_bool(0.12)).collect()
            };
            let mut graph: Graph<'_> = NAMES.into_iter().map(|name| (name, some())).collect();
            let (waves, cycles) = waves(graph.clone());
            cyclic += usize::from(!cycles.is_empty());
            for cycle in &cycles {
                assert!(
                    cycle.0.len() > 1 && cycle.0.first() == cycle.0.last(),
                    "seed {seed}"
                );
                for (service, dependency) in cycle.edges() {
                    let existed = graph.get_mut(service).unwrap().remove(dependency);
                    assert!(existed, "seed {seed}");
                }
            }
            assert_eq!(waves.concat().len(), NAMES.len(), "seed {seed}");
            let wave = |name: &str| waves.iter().position(|w| w.contains(&name)).unwrap();
            for (service, dependencies) in &graph {
                let after = dependencies.iter().map(|name| wave(name) + 1).max();
                let (own, earliest) = (wave(service), after.unwrap_or(0));
                assert!(
                    own == earliest || (own > earliest && !cycles.is_empty()),
                    "seed {seed}"
                );
            }
        }
        assert!((50..450).contains(&cyclic), "{cyclic}");
    }
}
