//! The patterns of `${name#pattern}`, `${name%pattern}` and `${name/pattern/new}`.

/// A pattern with `*` and `?`. A backslash escapes the next character.
pub(super) struct Glob(Vec<Token>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Literal(char),
    One,
    Any,
}

impl Glob {
    pub(super) fn new(text: &str) -> Self {
        let (mut chars, mut tokens) = (text.chars(), Vec::new());
        while let Some(c) = chars.next() {
            tokens.push(match c {
                '*' if tokens.last() == Some(&Token::Any) => continue,
                '*' => Token::Any,
                '?' => Token::One,
                '\\' => Token::Literal(chars.next().unwrap_or('\\')),
                c => Token::Literal(c),
            });
        }
        Self(tokens)
    }

    /// Makes the pattern match reversed text.
    pub(super) fn reverse(&mut self) {
        self.0.reverse();
    }

    /// Returns the length in bytes of the shortest or longest matching prefix. Reads the text once, and reports the number of
    /// comparisons to `charge`.
    pub(super) fn prefix<E>(
        &self,
        mut text: impl Iterator<Item = char>,
        longest: bool,
        charge: &impl Fn(usize) -> Result<(), E>,
    ) -> Result<Option<usize>, E> {
        // The positions in the pattern that the text so far can reach, in ascending order.
        let (mut positions, mut next) = (Vec::new(), Vec::new());
        self.reach(0, &mut positions);
        let (mut length, mut found) = (0, None);
        while let Some(&last) = positions.last() {
            if last == self.0.len() {
                found = Some(length);
                if !longest {
                    break;
                }
            }
            let Some(c) = text.next() else { break };
            length += c.len_utf8();
            charge(positions.len())?;
            for &position in &positions {
                match self.0.get(position) {
                    Some(Token::Any) => self.reach(position, &mut next),
                    Some(Token::One) => self.reach(position + 1, &mut next),
                    Some(Token::Literal(own)) if *own == c => self.reach(position + 1, &mut next),
                    _ => {}
                }
            }
            std::mem::swap(&mut positions, &mut next);
            next.clear();
        }
        Ok(found)
    }

    fn reach(&self, position: usize, positions: &mut Vec<usize>) {
        if matches!(self.0.get(position), Some(Token::Any)) {
            // A star can absorb any text, so earlier positions lead to no further match.
            positions.clear();
            positions.extend([position, position + 1]);
        } else if positions.last().is_none_or(|last| *last < position) {
            positions.push(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::pattern::Pattern;

    proptest! {
        #[test]
        fn glob_matching_can_return_either_the_shortest_or_the_longest_prefix(pattern in "[ab*?]{0,7}", text in "[ab]{0,9}") {
            let reference = Pattern::of_path(&pattern).unwrap();
            let ends = (0..=text.len()).filter(|end| reference.matches(&text.as_bytes()[..*end]));
            let prefix = |longest| Glob::new(&pattern).prefix(text.chars(), longest, &|_| Ok::<_, ()>(()));
            prop_assert_eq!(prefix(false), Ok(ends.clone().min()));
            prop_assert_eq!(prefix(true), Ok(ends.max()));
        }
    }
}
