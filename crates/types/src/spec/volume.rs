//! The names of volume drivers, and the options of the `local` driver.

use std::collections::BTreeMap;

use crate::units::{self, Base};

/// The built-in volume driver.
pub const LOCAL_DRIVER: &str = "local";

/// Returns whether the volume driver of a request is a plugin.
pub fn is_plugin(driver: &str) -> bool {
    !driver.is_empty() && driver != LOCAL_DRIVER
}

/// Returns whether `requested` names the volume driver `installed`. The tag `latest` may be omitted.
pub fn names_driver(requested: &str, installed: &str) -> bool {
    matches!(installed.strip_prefix(requested), Some("" | ":latest"))
}

/// A file system that is mounted on a volume's directory while containers use the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMount {
    /// The file system type; usually `none` with the option `bind`.
    pub kind: String,
    pub device: String,
    /// Comma-separated options, as in mount(8).
    pub options: String,
}

/// An unknown option or an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeOptionError {
    #[error("invalid option: {option:?}; the local driver accepts only 'type', 'device' and 'o'")]
    Unknown { option: String },
    #[error("missing required option: {option:?}; a volume with options needs type and device")]
    Missing { option: &'static str },
    #[error("invalid size: '{value}'")]
    Size { value: String },
    #[error(
        "the option size cannot be combined with type; set the size of a tmpfs with o=size=100m"
    )]
    SizeOfMount,
    #[error("port not allowed in CIFS device URL, include 'port' in 'o='")]
    CifsPort,
}

impl VolumeMount {
    /// Parses a volume's `options`. Returns `None` for a plain directory.
    pub fn of(options: &BTreeMap<String, String>) -> Result<Option<Self>, VolumeOptionError> {
        let known = |option: &&String| ["type", "device", "o", "size"].contains(&option.as_str());
        if let Some(option) = options.keys().find(|option| !known(option)) {
            let option = option.clone();
            return Err(VolumeOptionError::Unknown { option });
        }
        let has_quota = size_quota(options)?.is_some();
        let value = |option: &str| options.get(option).cloned().unwrap_or_default();
        let (kind, device) = (value("type"), value("device"));
        let has_options = options.contains_key("o");
        for (option, value, other) in [("device", &device, &kind), ("type", &kind, &device)] {
            if value.is_empty() && (has_options || !other.is_empty()) {
                return Err(VolumeOptionError::Missing { option });
            }
        }
        if kind.is_empty() {
            return Ok(None);
        }
        if has_quota {
            return Err(VolumeOptionError::SizeOfMount);
        }
        if kind == "cifs" && has_port(&device) {
            return Err(VolumeOptionError::CifsPort);
        }
        Ok(Some(Self {
            kind,
            device,
            options: value("o"),
        }))
    }
}

/// Returns the option `size` of a volume or a writable layer in bytes, or `None` if it is absent or 0. Units are powers of 1024.
pub fn size_quota(options: &BTreeMap<String, String>) -> Result<Option<u64>, VolumeOptionError> {
    let Some(value) = options.get("size") else {
        return Ok(None);
    };
    let bytes = units::size(value, Base::Binary)
        .ok()
        .filter(|bytes| i64::try_from(*bytes).is_ok());
    let invalid = || VolumeOptionError::Size {
        value: value.clone(),
    };
    Ok(Some(bytes.ok_or_else(invalid)?).filter(|bytes| *bytes > 0))
}

/// Returns whether the host in `//host/share` has a port.
fn has_port(device: &str) -> bool {
    let host = device.trim_start_matches('/').split('/').next();
    // IPv6 addresses also contain colons, but are in brackets where a port may follow.
    let after = host.map(|host| host.rsplit_once(']').map_or(host, |(_, after)| after));
    after.is_some_and(|after| after.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(options: &[(&str, &str)]) -> Result<Option<VolumeMount>, VolumeOptionError> {
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        VolumeMount::of(&options.collect())
    }

    #[test]
    fn type_device_and_words_are_a_mount() {
        assert_eq!(of(&[]), Ok(None));
        assert_eq!(of(&[("size", "0")]), Ok(None));
        assert_eq!(
            of(&[("type", "nfs"), ("device", ":/x"), ("o", "addr=nas,ro")]),
            Ok(Some(VolumeMount {
                kind: "nfs".to_owned(),
                device: ":/x".to_owned(),
                options: "addr=nas,ro".to_owned(),
            }))
        );
        assert!(of(&[("type", "tmpfs"), ("device", "tmpfs")]).is_ok_and(|m| m.is_some()));
        assert!(of(&[("type", "cifs"), ("device", "//nas/share:1")]).is_ok());
    }

    #[test]
    fn a_size_is_a_quota_in_binary_units() {
        let quota = |size: &str| size_quota(&[("size".to_owned(), size.to_owned())].into());
        assert_eq!(quota("1.5G"), Ok(Some(3 << 29)));
        assert_eq!(quota("0"), Ok(None));
        assert!(quota("-1").is_err() && quota("99999p").is_err());
        assert_eq!(of(&[("size", "10g")]), Ok(None));
    }

    #[test]
    fn what_makes_no_mount_is_refused_by_name() {
        let refused = |options: &[(&str, &str)]| of(options).unwrap_err().to_string();
        assert!(refused(&[("colour", "red")]).starts_with("invalid option: \"colour\""));
        for (options, missing) in [
            (&[("type", "nfs")][..], "device"),
            (&[("device", "/srv")], "type"),
            (&[("o", "bind"), ("type", "none")], "device"),
            (&[("o", "bind"), ("device", "/srv")], "type"),
            (&[("o", "bind")], "device"),
        ] {
            let expected = format!("missing required option: {missing:?}");
            assert!(refused(options).starts_with(&expected), "{options:?}");
        }
        let tmpfs = [("size", "10g"), ("type", "tmpfs"), ("device", "tmpfs")];
        assert_eq!(of(&tmpfs), Err(VolumeOptionError::SizeOfMount));
        assert_eq!(refused(&[("size", "big")]), "invalid size: 'big'");
        let cifs = |device| refused(&[("type", "cifs"), ("device", device)]);
        assert!(cifs("//nas:445/share").starts_with("port not allowed"));
        assert!(cifs("//[fd00::1]:445/share").starts_with("port not allowed"));
    }
}
