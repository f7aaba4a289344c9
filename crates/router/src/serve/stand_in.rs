//! Serves a copy of an application under another host than the one that it is configured for.
//!
//! The application sees its usual host, so it accepts the requests. The browser must stay with the
//! copy, because it may be signed in to the original too.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::client::request::{Edits, Head, starts_with};

/// The pages still have the original's address in their forms and scripts.
const POLICY: &str = "form-action 'self'; connect-src 'self'; frame-src 'self'";

/// Replaces the copy's `authority` in the headers that applications compare with their host.
pub(super) fn disguise(head: &Head, authority: &str, original: &str, edits: &mut Edits) {
    let forwarded = ["x-forwarded-host", "x-forwarded-port"];
    edits.removed.extend(forwarded.map(HeaderName::from_static));

    for name in [header::ORIGIN, header::REFERER] {
        // The request of another site must still look like one.
        let url = head.parts.headers.get(&name).and_then(split);
        let own = url.filter(|(host, _)| host.eq_ignore_ascii_case(authority));
        if let Some(value) = own.and_then(|(_, rest)| join(head, original, rest)) {
            edits.removed.push(name.clone());
            edits.added.push((name, value));
        }
    }
}

/// Keeps the redirects, cookies and forms of a response on the copy's `authority`.
///
/// A redirect to any other host is changed, because even a login provider would return the browser
/// to the original.
pub(super) fn confine(headers: &mut HeaderMap, head: &Head, authority: &str) {
    let target = headers.get(header::LOCATION).and_then(split);
    if let Some(value) = target.and_then(|(_, rest)| join(head, authority, rest)) {
        headers.insert(header::LOCATION, value);
    }
    headers.remove(header::REFRESH);

    if let header::Entry::Occupied(mut cookies) = headers.entry(header::SET_COOKIE) {
        for cookie in cookies.iter_mut() {
            *cookie = without_domain(cookie);
        }
    }
    let policy = HeaderValue::from_static(POLICY);
    headers.append(header::CONTENT_SECURITY_POLICY, policy);
}

/// Returns the authority of an absolute URL, and the rest of it.
fn split(url: &HeaderValue) -> Option<(&str, &[u8])> {
    let mut starts = ["https://", "http://", "//"].into_iter();
    let start = starts.find(|start| starts_with(Some(url), start))?;
    let url = &url.as_bytes()[start.len()..];
    let end = url.iter().position(|byte| b"/?#".contains(byte));
    let (authority, rest) = url.split_at(end.unwrap_or(url.len()));
    Some((str::from_utf8(authority).unwrap_or_default(), rest))
}

fn join(head: &Head, authority: &str, rest: &[u8]) -> Option<HeaderValue> {
    let scheme = if head.secure { "https://" } else { "http://" };
    HeaderValue::from_bytes(&[scheme.as_bytes(), authority.as_bytes(), rest].concat()).ok()
}

/// A cookie for the parent domain would replace the original's session.
fn without_domain(cookie: &HeaderValue) -> HeaderValue {
    let is_domain = |part: &[u8]| {
        let name = part.split(|&byte| byte == b'=').next().unwrap_or_default();
        name.trim_ascii().eq_ignore_ascii_case(b"domain")
    };
    let parts = cookie.as_bytes().split(|&byte| byte == b';').enumerate();
    let kept = parts.filter(|(index, part)| *index == 0 || !is_domain(part));
    let kept: Vec<_> = kept.map(|(_, part)| part).collect();
    HeaderValue::from_bytes(&kept.join(&b';')).unwrap_or_else(|_| cookie.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absolute_url_has_an_authority() {
        for (url, expected) in [
            ("HTTPS://shop.test:443/a?b", Some(("shop.test:443", "/a?b"))),
            ("http://shop.test", Some(("shop.test", ""))),
            ("//shop.test?next=/", Some(("shop.test", "?next=/"))),
            ("/login?next=https://shop.test/", None),
        ] {
            let value = HeaderValue::from_static(url);
            let expected = expected.map(|(host, rest): (&str, &str)| (host, rest.as_bytes()));
            assert_eq!(split(&value), expected, "{url}");
        }
    }

    #[test]
    fn a_cookie_loses_only_its_domain() {
        let cookie = HeaderValue::from_static("domain=1; Path=/; DOMAIN=.shop.test; Secure");
        assert_eq!(without_domain(&cookie), "domain=1; Path=/; Secure");
    }
}
