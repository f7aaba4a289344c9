//! The identity of a caller, and the permissions that routes require.

use http::StatusCode;

use super::error::{ApiError, ApiResult};

/// The access that a route requires. Each permission includes those before it.
///
/// The HTTP method does not imply a permission: `GET /swarm` returns the join tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// List and inspect objects, and follow events.
    Inspect,
    /// Read logs, process lists, image histories and the content of configs.
    Read,
    /// Create, update and remove services and their networks, secrets and configs.
    Deploy,
    /// Run processes in containers, attach to containers and access their files.
    Exec,
    /// Everything else. Equivalent to root on the node.
    Admin,
}

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client of one of this node's API listeners.
    Client,
    /// A manager that forwards a client's request. The cluster port has verified its certificate.
    Manager,
}

/// The sender of a request. The router adds it to the extensions of every request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    pub(super) origin: Origin,
    pub(super) granted: Permission,
}

impl Caller {
    /// Fails with 403 unless the caller has the `required` permission.
    pub(super) fn authorize(self, required: Permission) -> ApiResult<()> {
        if self.granted >= required {
            return Ok(());
        }
        let message = format!("access denied: the request requires the {required:?} permission");
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    }
}
