//! `--restart POLICY[:MAXIMUM]`.

use shoal_api_types::wire::RestartPolicyName;

use super::BadValue;

pub(crate) fn policy(text: &str) -> Result<RestartPolicyName, BadValue> {
    let invalid = |why: &str| BadValue::new(format!("invalid restart policy format: {why}"));
    let (name, most) = text.split_once(':').unwrap_or((text, ""));
    if name.is_empty() && text.contains(':') {
        return Err(invalid("no policy provided before colon"));
    }
    let most = match most {
        "" => 0,
        most => most
            .parse::<i64>()
            .map_err(|_| invalid("maximum retry count must be an integer"))?,
    };
    Ok(RestartPolicyName {
        name: name.to_owned(),
        maximum_retry_count: most,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_may_have_a_maximum() {
        let of = |name: &str, most: i64| {
            Ok(RestartPolicyName {
                name: name.to_owned(),
                maximum_retry_count: most,
            })
        };
        assert_eq!(policy("on-failure:3"), of("on-failure", 3));
        assert_eq!(policy("always"), of("always", 0));
        assert!(policy(":3").is_err() && policy("on-failure:x").is_err());
    }
}
