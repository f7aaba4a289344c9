//! The expansion of variables and quotes in Dockerfiles.

use crate::image::words::{Expander, expand, raw_words};

pub fn run(input: &[u8]) {
    let text = &*String::from_utf8_lossy(input);
    let lookup = |name: &str| match name {
        "a" => Some("/usr/é b.tar.gz".to_owned()),
        "e" => Some(String::new()),
        _ => None,
    };
    let visible = |text: &str| text.replace(char::is_whitespace, "");

    for escape in ['\\', '`'] {
        // Splitting into words removes only whitespace.
        let word = expand(text, escape, &lookup).map(|word| visible(&word));
        let list = Expander::new(escape).list(text, &lookup);
        assert_eq!(list.map(|words| visible(&words.concat())), word);
        assert_eq!(visible(&raw_words(text, escape).concat()), visible(text));

        let heredoc = Expander::new(escape).text(text, &lookup);
        assert!(text.contains(['$', escape]) || heredoc.as_deref() == Ok(text));

        let quoted = format!("'{}'", text.replace('\'', r#"'"'"'"#));
        assert_eq!(expand(&quoted, escape, &lookup).as_deref(), Ok(text));
    }
}
