//! The keys of a service that order its start: `depends_on` and `pre_start`.

use std::collections::BTreeMap;

use super::{
    fault::Faults,
    field::{Field, sections},
    node::{Data, Node},
    values::{Variables, Words, string_or_list, string_or_number},
};

sections! {
    /// A `pre_start` step.
    Hook {
        command: Words = "command";
        environment: Variables = "environment";
        image: String = "image";
        per_replica: bool = "per_replica" with per_replica;
        user: String = "user";
        working_dir: String = "working_dir";
    }

    Dependency: nullable {
        condition: String = "condition" with string_or_number;
        required: Option<bool> = "required";
    }
}

fn per_replica(node: &Node) -> Result<bool, Faults> {
    if bool::read(node)? {
        return Err(node.fault(
            "must be false: a step runs once for the whole service; use the entrypoint to prepare each replica",
        ));
    }
    Ok(false)
}

/// The state that a dependency must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

impl Dependency {
    /// Returns `None` if the condition is unknown.
    pub fn known_condition(&self) -> Option<Condition> {
        match self.condition.as_str() {
            "" | "service_started" => Some(Condition::Started),
            "service_healthy" => Some(Condition::Healthy),
            "service_completed_successfully" => Some(Condition::Completed),
            _ => None,
        }
    }
}

/// The dependencies by service name. The file has a list of names, or a mapping.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Dependencies(pub BTreeMap<String, Dependency>);

impl Field for Dependencies {
    /// Never fails, because earlier releases accepted any value.
    fn read(node: &Node) -> Result<Self, Faults> {
        let names = string_or_list(node).unwrap_or_default().into_iter();
        let short = names.map(|name| (name, Dependency::default()));
        let long = node.entries().iter().map(|entry| {
            let dependency = Dependency::read(&entry.value).unwrap_or_default();
            (entry.key.clone(), dependency)
        });
        Ok(Self(short.chain(long).collect()))
    }

    fn merge(&mut self, over: Self) {
        for (name, dependency) in over.0 {
            self.0.entry(name).or_default().merge(dependency);
        }
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    /// Writes a list if possible, because `docker stack` accepts only that form.
    fn write(&self) -> Node {
        let is_plain = |dependency: &Dependency| {
            dependency.known_condition() == Some(Condition::Started)
                && dependency.required != Some(false)
        };
        if self.0.values().all(is_plain) {
            Data::List(self.0.keys().map(Node::text).collect()).into()
        } else {
            self.0.write()
        }
    }
}
