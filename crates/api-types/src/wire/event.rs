//! Events (moby `api/types/events`).

use super::common::{Map, object};

object! {
    Event {
        /// The same as `action`. It is sent only for containers and images.
        status: String = "status" omitempty;
        id: String = "id" omitempty;
        /// The image.
        from: String = "from" omitempty;
        /// `container`, `image`, `network`, `node`, `service`, `secret`, `config`…
        kind: String = "Type";
        /// `create`, `update`, `remove`, `start`, `die`…
        action: String = "Action";
        actor: Actor = "Actor";
        /// `local` or `swarm`.
        scope: String = "scope" omitempty;
        /// Seconds since the epoch.
        time: i64 = "time" omitempty;
        /// Nanoseconds since the epoch.
        time_nano: i64 = "timeNano" omitempty;
        /// The position of a swarm event, for the parameter `after`. It is the same on all managers. Docker lacks it.
        cursor: String = "cursor" omitempty;
    }

    /// The object that an event is about.
    Actor {
        id: String = "ID";
        attributes: Map = "Attributes";
    }
}
