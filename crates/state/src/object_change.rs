//! The effect of a commit on one object.

use std::sync::Arc;

use shoal_types::object::{AnyNamed, Cluster, Network, Node, Service, Task};

macro_rules! object_change {
    ($($constructor:ident => $variant:ident($object:ty)),+ $(,)?) => {
        /// An object before and after a commit. A created object has no `before`, and a removed object has no `after`.
        ///
        /// Watchers receive these changes. A rejected command is undone by applying the inverse of each change.
        #[derive(Debug, Clone, PartialEq)]
        pub enum ObjectChange {
            $($variant { before: Option<$object>, after: Option<$object> }),+
        }

        impl ObjectChange {
            $(pub(crate) fn $constructor(before: Option<$object>, after: Option<$object>) -> Self {
                Self::$variant { before, after }
            })+

            /// Returns the change that undoes this one.
            pub(crate) fn inverse(self) -> Self {
                match self {
                    $(Self::$variant { before, after } => Self::$constructor(after, before)),+
                }
            }
        }
    };
}

object_change! {
    cluster => Cluster(Arc<Cluster>),
    node => Node(Arc<Node>),
    service => Service(Arc<Service>),
    task => Task(Arc<Task>),
    network => Network(Arc<Network>),
    named => Named(AnyNamed),
}
