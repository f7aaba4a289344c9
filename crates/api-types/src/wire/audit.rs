//! The audit log. Docker lacks it.

use super::{common::object, time::Time};

object! {
    /// One request in a manager's audit log. Each line of the log's files has this form.
    AuditEntry {
        /// Identifies the request. A token's request has one line when it starts, and one when it is answered.
        id: String = "ID";
        /// When the request arrived.
        time: Time = "Time";
        /// The hostname of the manager that received the request.
        node: String = "Node";
        /// The name of the caller's token.
        token: String = "Token" omitempty;
        /// The user ID of a client of a Unix socket.
        uid: Option<u32> = "UID" omitempty;
        /// The address of a TCP client.
        address: String = "Address" omitempty;
        /// The method and the route, such as `POST /services/{id}/update`.
        action: String = "Action";
        /// The name of the object, or the reference in the request if the name is unknown.
        object: String = "Object" omitempty;
        /// The HTTP status of the response. It is absent if the request has not been answered.
        status: u16 = "Status" omitempty;
    }
}
