//! The keys of a service that order its start: `depends_on` and `pre_start`.

use std::collections::BTreeMap;

use super::{
    fault::Faults,
    field::{Field, sections},
    node::{Data, Node},
    values::{Variables, Words},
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
        condition: Option<Condition> = "condition";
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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Started,
    Healthy,
    Completed,
}

impl Condition {
    fn as_str(self) -> &'static str {
        match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::Completed => "service_completed_successfully",
        }
    }
}

impl Field for Condition {
    fn read(node: &Node) -> Result<Self, Faults> {
        let mut all = [Self::Started, Self::Healthy, Self::Completed].into_iter();
        let found = all.find(|condition| node.as_text() == Some(condition.as_str()));
        found.ok_or_else(|| {
            node.fault("must be service_started, service_healthy or service_completed_successfully")
        })
    }

    fn merge(&mut self, over: Self) {
        *self = over;
    }

    fn write(&self) -> Node {
        Node::text(self.as_str())
    }
}

/// The dependencies by service name. The file has a list of names, or a mapping.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Dependencies(pub(crate) BTreeMap<String, Dependency>);

impl Field for Dependencies {
    fn read(node: &Node) -> Result<Self, Faults> {
        if !matches!(node.data, Data::List(_)) {
            node.as_map("list or mapping")?;
            return BTreeMap::read(node).map(Self);
        }
        let names = Vec::<String>::read(node)?.into_iter();
        Ok(Self(
            names.map(|name| (name, Dependency::default())).collect(),
        ))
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
            dependency.condition.unwrap_or_default() == Condition::Started
                && dependency.required != Some(false)
        };
        if self.0.values().all(is_plain) {
            Data::List(self.0.keys().map(Node::text).collect()).into()
        } else {
            self.0.write()
        }
    }
}
