//! Route labels.

use http::{HeaderName, HeaderValue, Uri};
use shoal_types::spec::Route;

use crate::routing::path::normalize;

pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert_eq!(Route::fields(&text).collect::<Vec<_>>().join(","), text);
    let Ok(route) = Route::parse("", &text) else {
        return;
    };

    let stored = serde_json::to_string(&route).unwrap();
    assert_eq!(serde_json::from_str::<Route>(&stored).unwrap(), route);
    let plain = Route::parse("", &format!("{}:80", route.url())).unwrap();
    assert_eq!(plain.url(), route.url());

    // The router must be able to match the path, and to send everything that the options name.
    let path = format!("{}/", route.path);
    assert_eq!(normalize(&path).unwrap(), path);
    assert_eq!(route.port == 0, route.redirect.is_some());
    for (name, value) in &route.proxy.headers {
        HeaderName::try_from(name).unwrap();
        HeaderValue::try_from(value).unwrap();
    }
    let login = route.proxy.forward_auth.map(|auth| auth.path);
    for path in route.ready.iter().chain(&login) {
        Uri::try_from(path).unwrap();
    }
    if let Some(target) = route.redirect {
        HeaderValue::try_from(target).unwrap();
    }
}
