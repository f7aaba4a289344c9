//! Replaces generated IDs, addresses and ports with placeholders.

use std::net::{Ipv4Addr, Ipv6Addr};

#[derive(Debug)]
pub(super) struct Normalizer<'a> {
    /// The text of the case. A value that the case names is not generated, and is kept.
    pub case: &'a str,
    /// Known texts and their placeholders, replaced first and in this order.
    pub names: Vec<(String, &'static str)>,
}

impl Normalizer<'_> {
    pub(super) fn apply(&self, key: &str, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, placeholder) in &self.names {
            text = text.replace(name, placeholder);
        }
        let text = self.replace_words(&text, ':', mac_or_ipv6);
        self.replace_words(&text, '.', |word| {
            let is_port =
                key.starts_with("inspect.Ports") && word.parse().is_ok_and(|p: u16| p >= 32768);
            let port = is_port.then(|| "<port>".to_owned());
            port.or_else(|| ipv4(word)).or_else(|| id(word))
        })
    }

    /// Applies `replace` to each run of letters, digits and `joiner`.
    fn replace_words(
        &self,
        text: &str,
        joiner: char,
        replace: impl Fn(&str) -> Option<String>,
    ) -> String {
        let ends_word = |c: char| !c.is_ascii_alphanumeric() && c != joiner;
        let mut result = String::new();
        for piece in text.split_inclusive(ends_word) {
            let word = piece.trim_end_matches(ends_word);
            let replacement = replace(word).filter(|_| !self.case.contains(word));
            result.push_str(replacement.as_deref().unwrap_or(word));
            result.push_str(&piece[word.len()..]);
        }
        result
    }
}

fn is_hex(word: &str, length: usize) -> bool {
    word.len() == length && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn mac_or_ipv6(word: &str) -> Option<String> {
    if word.len() == 17 && word.split(':').all(|byte| is_hex(byte, 2)) {
        return Some("<mac>".to_owned());
    }
    let address: Ipv6Addr = word.parse().ok()?;
    address.is_unique_local().then(|| "<ipv6>".to_owned())
}

/// Hides the host part of a container's address in one of the /16 networks of 172.16.0.0/12.
fn ipv4(word: &str) -> Option<String> {
    let [a, b, c, d] = word.parse::<Ipv4Addr>().ok()?.octets();
    (a == 172 && (16..32).contains(&b) && (c, d) > (0, 1)).then(|| format!("{a}.{b}.<host>"))
}

fn id(word: &str) -> Option<String> {
    // A host name may be followed by a domain.
    let (name, domain) = word.split_at(word.find('.').unwrap_or(word.len()));
    let placeholder = [(64, "<id>"), (12, "<short-id>")]
        .into_iter()
        .find(|(length, _)| is_hex(name, *length))?;
    Some(format!("{}{domain}", placeholder.1))
}

#[test]
fn the_output_normalizer_replaces_only_values_that_vary_between_runs() {
    let normalizer = Normalizer {
        case: "run --add-host db:172.17.0.9 box",
        names: vec![("c007".to_owned(), "$C")],
    };
    assert_eq!(
        normalizer.apply(
            "output",
            "c007 tcp://172.17.0.2:80 172.17.0.1 172.17.0.9 0123456789ab.example 02:42:ac:11:00:02 40000"
        ),
        "$C tcp://172.17.<host>:80 172.17.0.1 172.17.0.9 <short-id>.example <mac> 40000"
    );
}
