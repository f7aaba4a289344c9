//! `--filter NAME=VALUE`.

use std::str::FromStr;

use shoal_api_types::client::Filters;

use super::BadValue;

/// One `--filter`; an empty text means none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Filter(Option<(String, String)>);

impl FromStr for Filter {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        if text.is_empty() {
            return Ok(Self(None));
        }
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| BadValue::new("bad format of filter (expected name=value)"))?;
        Ok(Self(Some((
            name.trim().to_lowercase(),
            value.trim().to_owned(),
        ))))
    }
}

/// Combines all `--filter` flags of a command.
pub(crate) fn filters(flags: &[Filter]) -> Filters {
    let pairs = flags.iter().filter_map(|flag| flag.0.as_ref());
    pairs.fold(Filters::default(), |all, (name, value)| {
        all.with(name, value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_become_one_query_parameter() {
        let filters = filters(&[
            "Name=web".parse().unwrap(),
            "label=a=b".parse().unwrap(),
            "name= api ".parse().unwrap(),
            "".parse().unwrap(),
        ]);
        assert_eq!(
            filters.to_query(),
            r#"{"label":{"a=b":true},"name":{"api":true,"web":true}}"#
        );
        assert_eq!(Filters::default().to_query(), "");
        assert!("name".parse::<Filter>().is_err());
    }
}
