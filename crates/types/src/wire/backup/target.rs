//! The address and credentials of the storage that holds a cluster's backups.

use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

use crate::object::Sensitive;

const ADDRESS_LIMIT: usize = 1024;
/// The maximum length of a key or a certificate bundle.
const TEXT_LIMIT: usize = 64 << 10;
const HOST_KEYS_LIMIT: usize = 16;
const FORMS: &str = "use s3:https://HOST/BUCKET, rest:https://HOST/PATH, sftp:USER@HOST:/PATH, \
                     sftp://USER@HOST:PORT//PATH or the absolute path of a directory";

/// Fields that do not apply are empty. `Display` prints the address, which has no credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(default)]
#[display("{address}")]
pub struct Target {
    /// In restic's syntax.
    pub address: String,
    /// The S3 access key ID, or the user of a REST server.
    pub user: String,
    /// The S3 secret key, the password for a REST server, or the SSH private key.
    pub secret: Sensitive,
    /// The S3 region, for servers that do not report it.
    pub region: String,
    /// PEM certificates that replace the system's roots.
    pub ca_certificate: String,
    /// The SFTP server's keys, each as `TYPE BASE64`.
    pub host_keys: Vec<String>,
    /// Random letters and digits in the name of a directory's marker file. A node that does not see
    /// the file has not mounted the shared directory.
    pub marker: String,
}

/// A parsed address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location<'a> {
    Directory(&'a str),
    S3,
    Rest,
    Sftp {
        user: &'a str,
        host: &'a str,
        port: u16,
        path: &'a str,
    },
}

impl Target {
    /// Parses the address. The error does not quote it, because it may contain a password.
    pub fn location(&self) -> Result<Location<'_>, String> {
        parse(&self.address).map_err(|reason| format!("invalid backup target: {reason}"))
    }

    /// Returns how many jobs may use the target at once, which limits its load and the leader's.
    /// Each job has one SSH connection, of which hosted SFTP servers allow as few as ten.
    pub fn max_jobs(&self) -> usize {
        match self.location() {
            Ok(Location::Sftp { .. }) => 8,
            _ => 32,
        }
    }

    /// Checks all fields. The host keys and the marker may still be empty.
    pub fn validate(&self) -> Result<(), String> {
        let location = self.location()?;
        let secret = self.secret.0.as_str();
        let is_line = |text: &str| text.len() <= 1024 && !text.contains(char::is_control);
        let is_name = |text: &str| text.is_empty() || (text.len() <= 64 && is_word(text, "-_"));
        let is_pem = |text: &str, end: &str| text.len() <= TEXT_LIMIT && text.contains(end);
        let is_host_key = |key: &String| {
            let parts = key.split_once(' ').filter(|_| key.len() <= 4096);
            parts.is_some_and(|(kind, data)| is_word(kind, "-@.") && is_word(data, "+/="))
        };

        let reason = match location {
            // Without keys, restic would ask the cloud's metadata service for some.
            Location::S3 if self.user.is_empty() || secret.is_empty() => {
                "S3 needs an access key ID and a secret access key"
            }
            Location::Rest if self.user.is_empty() && !secret.is_empty() => {
                "the password for a REST server needs a user"
            }
            Location::Sftp { .. } if !is_pem(secret, "PRIVATE KEY-----") => {
                "SFTP needs an SSH private key of at most 64 KiB, without a passphrase"
            }
            Location::S3 | Location::Rest | Location::Directory(_) if !is_line(secret) => {
                "the secret key or password must be one line of at most 1024 bytes"
            }
            _ if !is_line(&self.user) => {
                "the access key ID or user must be one line of at most 1024 bytes"
            }
            _ if !is_name(&self.region) => "the region must be a name such as eu-central-1",
            _ if !is_name(&self.marker) => "the marker must have at most 64 letters and digits",
            _ if !self.ca_certificate.is_empty()
                && !is_pem(&self.ca_certificate, "CERTIFICATE-----") =>
            {
                "the CA certificate must be PEM of at most 64 KiB"
            }
            _ if self.host_keys.len() > HOST_KEYS_LIMIT
                || !self.host_keys.iter().all(is_host_key) =>
            {
                "give at most 16 host keys, each in the form \"ssh-ed25519 BASE64\""
            }
            _ => return Ok(()),
        };
        Err(format!("invalid backup target: {reason}"))
    }
}

fn parse(address: &str) -> Result<Location<'_>, &'static str> {
    if address.len() > ADDRESS_LIMIT || address.contains(char::is_control) {
        return Err("the address must be one line of at most 1024 bytes");
    }
    if address.split('/').any(|part| part == ".." || part == ".") {
        return Err("the path must not contain . or ..");
    }

    let address = address.trim_end_matches('/');
    if address.starts_with('/') {
        return Ok(Location::Directory(address));
    }

    let (kind, rest) = address.split_once(':').ok_or(FORMS)?;
    let schemes = ["https://", "http://"];
    let url = schemes.iter().find_map(|scheme| rest.strip_prefix(scheme));
    match kind {
        "s3" => {
            let path = url_path(url.unwrap_or(rest))?;
            let bucket = path.split('/').next().unwrap_or_default();
            if (3..=63).contains(&bucket.len()) && is_word(bucket, "-._") {
                Ok(Location::S3)
            } else {
                Err("a bucket name of 3 to 63 characters must follow the host")
            }
        }
        "rest" => url_path(url.ok_or(FORMS)?).map(|_| Location::Rest),
        "sftp" => parse_sftp(rest).ok_or(FORMS),
        _ => Err(FORMS),
    }
}

/// Returns the path of `HOST[:PORT][/PATH]`.
fn url_path(url: &str) -> Result<&str, &'static str> {
    if url.contains('@') {
        return Err("the address must not contain a user or password; pass them separately");
    }

    let (authority, path) = url.split_once('/').unwrap_or((url, ""));
    host_and_port(authority).ok_or(FORMS)?;
    if path.is_empty() || is_word(path, "-._~/") {
        Ok(path)
    } else {
        Err("the path may contain only letters, digits and -._~/")
    }
}

fn parse_sftp(rest: &str) -> Option<Location<'_>> {
    let (login, path) = match rest.strip_prefix("//") {
        Some(url) => url.split_once('/')?,
        None => rest.split_once(':')?,
    };
    let (user, authority) = login.split_once('@')?;
    let (host, port) = host_and_port(authority)?;

    (is_word(user, "-._") && is_word(path, "-._/")).then_some(Location::Sftp {
        user,
        host,
        port: port.unwrap_or(22),
        path,
    })
}

fn host_and_port(authority: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port.parse::<u16>().ok()?)),
        _ => (authority, None),
    };

    let inner = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let is_valid = match inner {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_word(host, "-._"),
    };
    (is_valid && port != Some(0)).then_some((inner.unwrap_or(host), port))
}

/// Returns whether `text` has only letters, digits and `others`, and cannot be read as an option.
fn is_word(text: &str, others: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || others.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_the_syntax_of_restic() {
        let sftp = |host, port, path| Location::Sftp {
            user: "me",
            host,
            port,
            path,
        };
        for (address, location) in [
            ("/mnt/my backups/", Location::Directory("/mnt/my backups")),
            ("s3:https://s3.example.com/shop/a", Location::S3),
            ("s3:s3.example.com:9000/shop", Location::S3),
            ("rest:http://[fd00::1]:8000/", Location::Rest),
            ("sftp:me@box:/srv/a", sftp("box", 22, "/srv/a")),
            ("sftp://me@[fd00::1]:23/a", sftp("fd00::1", 23, "a")),
            ("sftp://me@box//srv", sftp("box", 22, "/srv")),
        ] {
            assert_eq!(parse(address), Ok(location), "{address}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_without_quoting_them() {
        for address in [
            "",
            "/",
            "backups",
            "/mnt/../etc",
            "/mnt/a\nb",
            "rclone:remote:a",
            "s3:https://host",
            "s3:ftp://host/shop",
            "s3:https://host:99999/shop",
            "rest:host",
            "rest:https://me:hunter2@host/",
            "rest:https://host/a?hunter2",
            "sftp:box:/srv",
            "sftp:me@-v:/srv",
            "sftp:me@box -v:/srv",
            "sftp://me:hunter2@box/srv",
        ] {
            let target = Target {
                address: address.to_owned(),
                ..Target::default()
            };
            let error = target.location().expect_err(address);
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn s3_and_sftp_targets_need_their_credentials() {
        for (address, secret) in [
            ("s3:https://host/shop", "hunter2"),
            ("sftp:me@box:/srv", "-----BEGIN PRIVATE KEY-----\nhunter2"),
        ] {
            let mut target = Target {
                address: address.to_owned(),
                user: "me".to_owned(),
                ..Target::default()
            };
            assert!(target.validate().is_err());

            target.secret = Sensitive(secret.to_owned());
            assert_eq!(target.validate(), Ok(()));
            assert!(!format!("{target} {target:?}").contains("hunter2"));
        }
    }
}
