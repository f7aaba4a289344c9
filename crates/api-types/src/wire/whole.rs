//! Objects in the form that Go templates use: fields that JSON omits when empty are present, with
//! their zero value.

use std::cell::Cell;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

thread_local! {
    static IS_WHOLE: Cell<bool> = const { Cell::new(false) };
}

/// Whether `omitempty` is currently suspended.
pub(super) fn is_whole() -> bool {
    IS_WHOLE.get()
}

/// Adds the omitted fields to `document`, the inspect response for an object below `/PATH`. Returns `None` if it is not such
/// an object.
pub fn whole(path: &str, document: &str) -> Option<Value> {
    let typed = match path {
        "containers" => typed::<super::ContainerInspect>,
        "images" => typed::<super::ImageInspect>,
        "networks" => typed::<super::NetworkInspect>,
        "nodes" => typed::<super::Node>,
        "configs" | "secrets" => typed::<super::Secret>,
        "services" => typed::<super::Service>,
        "tasks" => typed::<super::Task>,
        "volumes" => typed::<super::Volume>,
        _ => return None,
    };
    typed(document)
}

fn typed<T: DeserializeOwned + Serialize>(document: &str) -> Option<Value> {
    let object: T = super::json::from_slice(document.as_bytes()).ok()?;
    IS_WHOLE.set(true);
    let text = serde_json::to_vec(&object);
    IS_WHOLE.set(false);
    serde_json::from_slice(&text.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_empty_is_there() {
        let service = r#"{"ID": "x", "Spec": {"Name": "web", "Mode": {}}}"#;
        let whole = whole("services", service).unwrap();
        assert_eq!(whole["Spec"]["Name"], "web");
        assert!(whole["UpdateStatus"].is_null() && whole.get("UpdateStatus").is_some());
        let typed: super::super::Service = serde_json::from_str(service).unwrap();
        assert!(
            serde_json::to_value(typed)
                .unwrap()
                .get("UpdateStatus")
                .is_none()
        );
    }
}
