//! Generates and validates container names.

use rand::RngExt as _;

const KINDS: [&str; 48] = [
    "amber", "bold", "brave", "breezy", "bright", "calm", "clever", "coral", "cosy", "crisp",
    "curious", "deep", "eager", "early", "fair", "fleet", "fresh", "gentle", "glad", "golden",
    "grand", "happy", "hardy", "jolly", "keen", "kind", "lively", "lucky", "mellow", "merry",
    "mild", "nimble", "noble", "patient", "proud", "quick", "quiet", "rapid", "silver", "sleek",
    "smooth", "steady", "sunny", "swift", "tidal", "tidy", "warm", "wise",
];
const FISH: [&str; 48] = [
    "anchovy", "angler", "barbel", "bass", "blenny", "bream", "burbot", "carp", "catfish", "char",
    "cod", "dace", "darter", "dory", "eel", "flounder", "goby", "grayling", "grouper", "guppy",
    "haddock", "hake", "halibut", "herring", "lamprey", "ling", "loach", "mackerel", "marlin",
    "minnow", "mullet", "perch", "pike", "plaice", "pollock", "ray", "roach", "salmon", "sardine",
    "seahorse", "skate", "smelt", "sole", "sprat", "sturgeon", "tench", "trout", "tuna",
];

/// Returns a random name for which `is_taken` is false.
pub(crate) fn free(is_taken: impl Fn(&str) -> bool) -> String {
    let mut rng = rand::rng();
    let mut pick = |words: &[&'static str]| words[rng.random_range(0..words.len())];
    let mut names = (0u32..).map(|n| {
        let name = format!("{}_{}", pick(&KINDS), pick(&FISH));
        // After several collisions, a number is appended.
        if n < 8 { name } else { format!("{name}{n}") }
    });
    let found = names.find(|name| !is_taken(name));
    found.expect("the sequence is infinite")
}

/// Validates a name by Docker's rule.
pub(crate) fn is_valid(name: &str) -> bool {
    let first = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let rest = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    first && name.len() > 1 && name.chars().all(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_free_name_is_found_however_many_are_taken() {
        let taken = |name: &str| !name.ends_with("20");
        let name = free(taken);
        assert!(is_valid(&name) && !taken(&name), "{name}");
        assert!(is_valid(&free(|_| false)));
        for bad in ["", "a", "_a", "a b", "a/b"] {
            assert!(!is_valid(bad), "{bad}");
        }
    }
}
