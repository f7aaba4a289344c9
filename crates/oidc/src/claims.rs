//! Derives an identity from verified claims.

use serde_json::Value;
use shoal_types::object::team::is_address;

use crate::{Account, OidcError};

/// The limit of OpenID Connect Core, section 2.
const MAX_SUBJECT: usize = 255;

/// Returns whether the UserInfo endpoint may know more than the ID token.
pub(crate) fn is_incomplete(token: &Value, groups_claim: &str) -> bool {
    verdict(token).is_none() || (!groups_claim.is_empty() && token[groups_claim].is_null())
}

/// Returns the address and whether it is verified, if the claims have both. Microsoft Entra has
/// its own claim for that.
fn verdict(claims: &Value) -> Option<(&str, bool)> {
    let mut flags = ["email_verified", "xms_edov"]
        .into_iter()
        .map(|name| &claims[name]);
    let flag = flags.find(|flag| !flag.is_null())?;
    let is_verified = *flag == true || matches!(flag.as_str(), Some("true" | "1"));
    Some((claims["email"].as_str()?, is_verified))
}

pub(crate) fn account(
    token: &Value,
    user_info: &Value,
    groups_claim: &str,
) -> Result<Account, OidcError> {
    let refused = |text: &str| Err(OidcError::Refused(text.to_owned()));
    let address = match verdict(token).or_else(|| verdict(user_info)) {
        Some((address, true)) if is_address(address) => address.to_ascii_lowercase(),
        Some((_, true)) => {
            return refused("your email address is too long, or has unsupported characters");
        }
        Some((_, false)) => return refused("the provider has not verified your email address"),
        None => {
            return refused(
                "the provider has sent no verified email address: it must send the claims email and email_verified, or xms_edov in Microsoft Entra",
            );
        }
    };
    // Anyone who has once received mail at an address can keep a private Google account with it.
    if token["iss"] == "https://accounts.google.com"
        && token["hd"].is_null()
        && !address.ends_with("@gmail.com")
    {
        return refused("Google vouches only for the addresses of Gmail and Google Workspace");
    }

    let subject = token["sub"].as_str().unwrap_or_default();
    if !(1..=MAX_SUBJECT).contains(&subject.len()) {
        return refused("the ID token has no valid subject");
    }

    let groups = match token
        .get(groups_claim)
        .filter(|groups| !groups.is_null())
        .unwrap_or_else(|| &user_info[groups_claim])
    {
        Value::Array(all) => all.as_slice(),
        one => std::slice::from_ref(one),
    };
    let groups = groups
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    Ok(Account {
        address,
        subject: subject.to_owned(),
        groups,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_address_that_its_own_claims_verify_is_accepted() {
        let google = "https://accounts.google.com";
        let verified = json!({"email": "a@x.test", "email_verified": true});
        for (mut token, user_info, is_accepted) in [
            (
                json!({"email": "A@X.test", "email_verified": true}),
                json!({}),
                true,
            ),
            (
                json!({"email": "a@x.test", "xms_edov": true}),
                json!({}),
                true,
            ),
            (json!({}), verified.clone(), true),
            (json!({"email": "other@x.test"}), verified.clone(), true),
            (
                json!({"email": "a@x.test"}),
                json!({"email_verified": true}),
                false,
            ),
            (
                json!({"email": "a@x.test", "email_verified": false}),
                verified,
                false,
            ),
            (
                json!({"email": "a@x.test", "xms_edov": "0"}),
                json!({}),
                false,
            ),
            (
                json!({"email": "\u{212a}@x.test", "email_verified": true}),
                json!({}),
                false,
            ),
            (
                json!({"email": "group:a@x.test", "email_verified": true}),
                json!({}),
                false,
            ),
            (
                json!({"iss": google, "email": "a@x.test", "email_verified": true}),
                json!({}),
                false,
            ),
            (
                json!({"iss": google, "hd": "x.test", "email": "a@x.test", "email_verified": true}),
                json!({}),
                true,
            ),
        ] {
            token["sub"] = "1".into();
            let address = account(&token, &user_info, "groups")
                .ok()
                .map(|own| own.address);
            assert_eq!(
                address.as_deref(),
                is_accepted.then_some("a@x.test"),
                "{token}"
            );
        }
    }
}
