//! Finds the name that a misspelled word was meant to be.

/// Finds the name that is closest to `typed`, ignoring case. It allows up to two typos, or one in a short word.
pub fn nearest<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let most = (typed.chars().count() / 2).min(2);
    let word = typed.to_lowercase();
    // On a tie, prefer the name with the fewest letters that only one of the two has.
    let others = |name: &str| {
        name.chars()
            .filter(|letter| !word.contains(*letter))
            .count()
            + word
                .chars()
                .filter(|letter| !name.contains(*letter))
                .count()
    };
    let distance = |name: &str| strsim::osa_distance(&word, &name.to_lowercase());
    names
        .filter(|name| *name != typed)
        .map(|name| (distance(name), others(name), name))
        .filter(|(distance, ..)| *distance <= most)
        .min()
        .map(|(.., name)| name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn swapped_letters_are_nearer_than_a_dropped_one() {
        assert_eq!(
            super::nearest("stauts", ["stats", "status"].into_iter()),
            Some("status")
        );
    }
}
