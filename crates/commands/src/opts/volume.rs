//! `--volume`: `[SOURCE:]TARGET[:OPTIONS]`.

use super::{BadValue, mount::absolute_source};

/// A `--volume` flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Volume {
    /// An anonymous volume: only the target is given.
    Anonymous(String),
    /// A named volume or a host directory, in the API's `Binds` syntax.
    Bind(String),
}

impl std::str::FromStr for Volume {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        if text.is_empty() {
            return Err(BadValue::new("invalid empty volume spec"));
        }
        Ok(match text.split_once(':') {
            Some((source, rest)) => Self::Bind(format!("{}:{rest}", absolute_source(source))),
            None => Self::Anonymous(text.to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_may_be_relative() {
        let here = std::env::current_dir().unwrap();
        let bind = |text: String| Ok(Volume::Bind(text));
        let shown = here.join("a");
        assert_eq!(
            "./a:/b:ro".parse(),
            bind(format!("{}:/b:ro", shown.display()))
        );
        assert_eq!(".:/b".parse(), bind(format!("{}:/b", here.display())));
        assert_eq!("data:/b".parse(), bind("data:/b".to_owned()));
        assert_eq!("/b".parse(), Ok(Volume::Anonymous("/b".to_owned())));
        assert!("".parse::<Volume>().is_err());
    }
}
