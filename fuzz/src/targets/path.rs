//! The normalization of request paths.

use crate::routing::path::{hides_dot_segments, lenient, normalize};

pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Some(path) = normalize(&text) else {
        return;
    };
    assert!(path.starts_with('/') && path.len() <= text.len());
    assert_eq!(normalize(&path).as_ref(), Some(&path));

    // An equivalent spelling must match the same route.
    let respelled = format!("/x/..{}", text.replace('.', "%2E"));
    assert_eq!(normalize(&respelled).as_ref(), Some(&path));
    if let Some(reading) = lenient(&text) {
        assert_eq!(lenient(&path), Some(reading));
    }

    let decoded = path.to_ascii_lowercase().replace("%2e", ".");
    assert!(!decoded.split('/').any(|name| matches!(name, "." | "..")));

    // A backend that decodes separators must not be able to leave the route's prefix.
    let decoded = decoded
        .replace("%2f", "/")
        .replace("%5c", "/")
        .replace("%3b", ";");
    let mut segments = decoded.split(['/', '\\']);
    let ascends = segments.any(|segment| segment.split(';').next() == Some(".."));
    assert!(!ascends || hides_dot_segments(&path));
}
