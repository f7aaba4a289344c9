//! The key sequence that detaches from a running container.

/// A key sequence that detaches from a container without stopping it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetachKeys(Vec<u8>);

impl DetachKeys {
    /// Parses Docker's notation. An empty string selects the default, `ctrl-p,ctrl-q`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = if text.is_empty() {
            "ctrl-p,ctrl-q"
        } else {
            text
        };
        let key = |word: &str| match word.strip_prefix("ctrl-") {
            Some(letter) => {
                let letter = letter.bytes().next().filter(|_| letter.len() == 1)?;
                match letter {
                    b'a'..=b'z' => Some(letter - b'a' + 1),
                    b'@'..=b'_' => Some(letter - b'@'),
                    _ => None,
                }
            }
            None => word.bytes().next().filter(|_| word.len() == 1),
        };
        text.split(',').map(key).collect::<Option<_>>().map(Self)
    }

    /// Returns an empty sequence, which never detaches. Use it to pass on input that does not come from a terminal unchanged.
    pub fn none() -> Self {
        Self(Vec::new())
    }

    /// Returns the bytes to pass on to the container, and whether the sequence is complete. `matched` counts the keys of the
    /// sequence that were typed so far.
    pub fn filter(&self, typed: &[u8], matched: &mut usize) -> (Vec<u8>, bool) {
        let keys = &self.0;
        let mut passed = Vec::with_capacity(typed.len());
        for byte in typed {
            if keys.get(*matched) == Some(byte) {
                *matched += 1;
                if *matched == keys.len() {
                    return (passed, true);
                }
                continue;
            }
            passed.extend_from_slice(&keys[..*matched]);
            *matched = usize::from(keys.first() == Some(byte));
            if *matched == 0 {
                passed.push(*byte);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_are_dockers() {
        let keys = |text| DetachKeys::parse(text).map(|keys| keys.0);
        assert_eq!(keys(""), Some(vec![16, 17]));
        assert_eq!(keys("ctrl-a,x"), Some(vec![1, b'x']));
        assert_eq!(keys("ctrl-["), Some(vec![27]));
        assert_eq!(keys("ctrl-"), None);
        assert_eq!(keys("ab"), None);
    }

    proptest! {
        #[test]
        fn however_typed_bytes_arrive_they_pass_until_the_keys(
            typed in prop::collection::vec(prop_oneof![Just(16u8), Just(17), Just(b'x')], 0..24),
            cut in 0usize..24,
        ) {
            let keys = DetachKeys::parse("").expect("the usual");
            let cut = cut.min(typed.len());
            let mut matched = 0;
            let (mut passed, mut detached) = keys.filter(&typed[..cut], &mut matched);
            if !detached {
                let (more, end) = keys.filter(&typed[cut..], &mut matched);
                passed.extend(more);
                detached = end;
            }
            let end = typed.windows(2).position(|pair| pair == [16, 17]);
            prop_assert_eq!(detached, end.is_some());
            let all = &typed[..end.unwrap_or(typed.len())];
            // A partial sequence is held back until it turns out to be ordinary input.
            let held = usize::from(end.is_none() && all.last() == Some(&16));
            prop_assert_eq!(passed, &all[..all.len() - held]);
        }
    }
}
