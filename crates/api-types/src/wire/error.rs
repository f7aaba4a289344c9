//! The body of an error response.
//!
//! `message` is Docker's field and is meant for people. The other fields are Shoal's and are meant for programs. dockerd and
//! Shoal 0.2.0 do not send them.

use http::StatusCode;
use serde::{Deserialize, Serialize};

/// The body of every error response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorBody {
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
    /// The path of the request field at fault, such as `HostConfig.Ulimits[0]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The object that was not found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<ObjectRef>,
}

/// The kind of an object, and the name or ID that the request used for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    /// `container`, `service`, …
    pub kind: String,
    pub name: String,
}

/// Identifies an error independently of its wording. `docs/api.md` lists the codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    InvalidArgument,
    Unauthorized,
    Forbidden,
    NotFound,
    Conflict,
    Internal,
    NotImplemented,
    Unavailable,

    AbsoluteVolumeName,
    AdvertiseAddressRequired,
    ImmutableContent,
    InUse,
    InvalidCapability,
    InvalidExtraHost,
    InvalidJoinToken,
    InvalidLogDriver,
    InvalidReference,
    InvalidSecurityOption,
    InvalidSignal,
    InvalidSubnetSize,
    InvalidUlimit,
    LeaseLost,
    ListenAddressInUse,
    ManifestUnknown,
    OutOfSequence,
    RateLimited,

    /// A code that this release does not know, sent by a newer one.
    #[serde(other)]
    Unknown,
}

impl From<StatusCode> for ErrorCode {
    /// Returns the general code for an HTTP status. It is used for errors that have no specific code.
    fn from(status: StatusCode) -> Self {
        match status {
            StatusCode::UNAUTHORIZED => Self::Unauthorized,
            StatusCode::FORBIDDEN => Self::Forbidden,
            StatusCode::NOT_FOUND => Self::NotFound,
            StatusCode::CONFLICT => Self::Conflict,
            StatusCode::NOT_IMPLEMENTED => Self::NotImplemented,
            StatusCode::SERVICE_UNAVAILABLE => Self::Unavailable,
            status if status.is_client_error() => Self::InvalidArgument,
            _ => Self::Internal,
        }
    }
}

impl ObjectRef {
    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl ErrorBody {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::default()
        }
    }

    /// Reads the body of an error response. A proxy may answer with plain text, with nothing, or with JSON of its own.
    pub fn parse(status: StatusCode, bytes: &[u8]) -> Self {
        let message_only = || {
            let json: serde_json::Value = serde_json::from_slice(bytes).ok()?;
            json["message"].as_str().map(Self::new)
        };
        let body = serde_json::from_slice(bytes).ok().or_else(message_only);
        let body = body.filter(|body: &Self| !body.message.is_empty());
        body.unwrap_or_else(|| match String::from_utf8_lossy(bytes).trim() {
            "" => Self::new(status.to_string()),
            text => Self::new(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> ErrorBody {
        ErrorBody::parse(StatusCode::BAD_GATEWAY, text.as_bytes())
    }

    #[test]
    fn details_are_written_next_to_the_message() {
        let text =
            r#"{"message":"m","code":"not_found","field":"F","object":{"kind":"node","name":"n"}}"#;
        let body = ErrorBody {
            message: "m".to_owned(),
            code: Some(ErrorCode::NotFound),
            field: Some("F".to_owned()),
            object: Some(ObjectRef::new("node", "n")),
        };
        assert_eq!(serde_json::to_string(&body).unwrap(), text);
        assert_eq!(parse(text), body);
    }

    #[test]
    fn other_servers_and_releases_are_understood() {
        for (text, message) in [
            (r#"{"message":"m"}"#, "m"),
            (r#"{"message":"m","code":502}"#, "m"),
            (r#"{"error":"e"}"#, r#"{"error":"e"}"#),
            ("no upstream\n", "no upstream"),
            ("", "502 Bad Gateway"),
        ] {
            assert_eq!(parse(text), ErrorBody::new(message), "{text}");
        }
        let newer = parse(r#"{"message":"m","code":"added_later"}"#);
        assert_eq!(newer.code, Some(ErrorCode::Unknown));
    }
}
