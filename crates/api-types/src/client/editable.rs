//! Updates an object without losing the fields that this client does not know.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::wire::json::{self, ReadError};

/// A service, node or swarm that was fetched for an update. Modify its `spec`, then pass it to the client's update method.
///
/// The update sends the spec as it was received, with only the modifications applied. This preserves the fields that a newer
/// daemon or dockerd sent and that this client does not know.
#[derive(Debug, Clone, derive_more::Deref, derive_more::DerefMut)]
pub struct Editable<T> {
    #[deref]
    #[deref_mut]
    object: T,
    /// The spec as the daemon sent it.
    received: Value,
    /// The part of `received` that `T` represents, before any modification.
    known: Value,
}

impl<T: Serialize + DeserializeOwned> Editable<T> {
    pub(super) fn decode(body: &[u8]) -> Result<Self, ReadError> {
        let document = json::document(body)?;
        let object = document.read()?;
        Ok(Self {
            received: document.to_value()["Spec"].clone(),
            known: json::to_value(&object)["Spec"].take(),
            object,
        })
    }

    /// Returns the request body for the update.
    pub(super) fn modified_spec(&self) -> Value {
        merge(
            &self.received,
            &self.known,
            &json::to_value(&self.object)["Spec"],
        )
    }
}

/// A three-way merge: applies the difference between `before` and `after` to `received`.
fn merge(received: &Value, before: &Value, after: &Value) -> Value {
    match (received, before, after) {
        (Value::Object(received), Value::Object(before), Value::Object(after)) => {
            let mut merged: Map<_, _> = received.clone();
            merged.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
            for (key, new) in after {
                let value = match (received.get(key), before.get(key)) {
                    (_, Some(old)) if old == new => continue,
                    (Some(received), Some(old)) => merge(received, old, new),
                    _ => new.clone(),
                };
                merged.insert(key.clone(), value);
            }
            merged.into()
        }
        // An array item keeps its unknown fields if it only moved. A modified item loses them.
        (Value::Array(received), Value::Array(before), Value::Array(after)) => {
            let mut unused: Vec<_> = before.iter().zip(received).collect();
            let item = |new| match unused.iter().position(|(old, _)| *old == new) {
                Some(index) => unused.remove(index).1.clone(),
                None => Value::clone(new),
            };
            after.iter().map(item).collect()
        }
        _ => after.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::wire::{Mount, Service};

    fn spec() -> Value {
        json!({
            "Name": "web", "Labels": {"a": "1", "b": "2"}, "Future": {"x": 1},
            "TaskTemplate": {"ContainerSpec": {
                "Image": "web:1", "User": "u", "Future": [1],
                "Mounts": [{"Target": "/a", "Future": "a"}, {"Target": "/b", "Future": "b"}],
            }},
            "UpdateConfig": {"Parallelism": 1, "MaxFailureRatio": 0.1, "Future": true},
        })
    }

    fn service() -> Editable<Service> {
        Editable::decode(json!({"ID": "x", "Spec": spec()}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn an_unmodified_spec_is_sent_as_it_was_received() {
        assert_eq!(service().modified_spec(), spec());
    }

    #[test]
    fn unknown_fields_survive_modifications_at_every_depth() {
        let mut service = service();
        service.spec.labels.remove("a");
        service
            .spec
            .update_config
            .as_mut()
            .unwrap()
            .max_failure_ratio = 0.2;
        let container = service.spec.task_template.container_spec.as_mut().unwrap();
        container.image = "web:2".into();
        container.user.clear();
        container.tty = true;
        container.mounts.remove(0);
        container.mounts.push(Mount {
            target: "/c".into(),
            ..Mount::default()
        });
        assert_eq!(
            service.modified_spec(),
            json!({
                "Name": "web", "Labels": {"b": "2"}, "Future": {"x": 1},
                "TaskTemplate": {"ContainerSpec": {
                    "Image": "web:2", "TTY": true, "Future": [1],
                    "Mounts": [{"Target": "/b", "Future": "b"}, {"Target": "/c"}],
                }},
                "UpdateConfig": {"Parallelism": 1, "MaxFailureRatio": 0.2, "Future": true},
            })
        );
    }
}
