//! Restores the fields that JSON omits when they are empty, so that Go templates can refer to them.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::common::KEEPS_EMPTY;

/// Adds the omitted fields to the inspect response `document`. `path` names the kind of object, such as `containers`. Returns
/// `None` if the document is not an object of that kind.
pub fn whole(path: &str, document: &str) -> Option<Value> {
    let typed = match path {
        "containers" => typed::<super::container::ContainerInspect>,
        "images" => typed::<super::image::ImageInspect>,
        "networks" => typed::<super::network::NetworkInspect>,
        "nodes" => typed::<super::node::Node>,
        "configs" | "secrets" => typed::<super::secret::Secret>,
        "services" => typed::<super::service::Service>,
        "tasks" => typed::<super::task::Task>,
        "volumes" => typed::<super::volume::Volume>,
        _ => return None,
    };
    typed(document)
}

fn typed<T: DeserializeOwned + Serialize>(document: &str) -> Option<Value> {
    let object: T = super::json::from_slice(document.as_bytes()).ok()?;
    KEEPS_EMPTY.set(true);
    let text = serde_json::to_vec(&object);
    KEEPS_EMPTY.set(false);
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
        let typed: super::super::service::Service = serde_json::from_str(service).unwrap();
        assert!(
            serde_json::to_value(typed)
                .unwrap()
                .get("UpdateStatus")
                .is_none()
        );
    }
}
