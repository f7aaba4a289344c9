//! `RUN --mount=type=cache,target=/root/.cache`.

use shoal_engine::image::words::WordError;

use super::error::MountError;
use crate::units;

/// Options whose values are numbers or keywords.
const TYPED: [&str; 10] = [
    "gid",
    "mode",
    "readonly",
    "readwrite",
    "required",
    "ro",
    "rw",
    "sharing",
    "size",
    "uid",
];

type Expand<'a> = &'a dyn Fn(&str) -> Result<String, WordError>;

/// A mount of a `RUN` step. Its content does not become part of the image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    /// The original text of the flag.
    text: String,
    pub kind: MountKind,
    pub target: String,
    pub source: String,
    pub from: Option<String>,
    pub id: String,
    pub read_only: Option<bool>,
    pub required: bool,
    pub mode: Option<u32>,
    pub uid: u32,
    pub gid: u32,
    /// The size of a tmpfs in bytes. 0 selects the kernel's default.
    pub size: u64,
    /// The environment variable that receives a secret.
    pub env: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MountKind {
    #[default]
    Bind,
    Cache(Sharing),
    Tmpfs,
    Secret,
    Ssh,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sharing {
    #[default]
    Shared,
    /// One step at a time.
    Locked,
    /// A concurrent step gets a separate cache.
    Private,
}

impl Mount {
    /// Numeric and boolean options that contain variables keep their defaults until [`Self::expanded`].
    pub(super) fn parse(text: &str) -> Result<Self, MountError> {
        Self::read(text, None)
    }

    /// The mount with its variables replaced.
    pub(crate) fn expanded(&self, expand: Expand<'_>) -> Result<Self, MountError> {
        Self::read(&self.text, Some(expand))
    }

    fn read(text: &str, expand: Option<Expand<'_>>) -> Result<Self, MountError> {
        let mut mount = Self {
            text: text.to_owned(),
            ..Self::default()
        };
        let mut sharing = None;
        for field in &csv_fields(text)? {
            let (key, value) = match field.split_once('=') {
                Some((key, value)) => (key, Some(value)),
                None => (field.as_str(), None),
            };
            let key = key.trim().to_ascii_lowercase();
            let value = match (value, expand) {
                (Some(value), Some(expand)) if key != "from" => Some(expand(value)?),
                (Some(value), None) if value.contains('$') && TYPED.contains(&key.as_str()) => {
                    continue;
                }
                _ => value.map(str::to_owned),
            };
            let value = value.as_deref();
            let flag = match value.map(str::to_ascii_lowercase).as_deref() {
                None | Some("true" | "t" | "1") => Some(true),
                Some("false" | "f" | "0") => Some(false),
                Some(_) => None,
            };
            let bad = || MountError::Value(key.clone(), field.clone());
            match (key.as_str(), value) {
                ("readonly" | "ro", _) => mount.read_only = Some(flag.ok_or_else(bad)?),
                ("readwrite" | "rw", _) => mount.read_only = Some(!flag.ok_or_else(bad)?),
                ("required", _) => mount.required = flag.ok_or_else(bad)?,
                (_, None) => {
                    return Err(MountError::NotAPair(field.clone()));
                }
                ("type", Some(value)) => {
                    mount.kind = match value.to_ascii_lowercase().as_str() {
                        "bind" => MountKind::Bind,
                        "cache" => MountKind::Cache(Sharing::default()),
                        "tmpfs" => MountKind::Tmpfs,
                        "secret" => MountKind::Secret,
                        "ssh" => MountKind::Ssh,
                        other => return Err(MountError::Type(other.to_owned())),
                    }
                }
                ("target" | "dst" | "destination", Some(value)) => {
                    value.clone_into(&mut mount.target);
                }
                ("source" | "src", Some(value)) => value.clone_into(&mut mount.source),
                ("from", Some(value)) => mount.from = Some(value.to_owned()),
                ("id", Some(value)) => value.clone_into(&mut mount.id),
                ("env", Some(value)) => mount.env = Some(value.to_owned()),
                ("mode", Some(value)) => {
                    let mode = u32::from_str_radix(value.trim_start_matches("0o"), 8);
                    mount.mode = Some(mode.ok().filter(|mode| *mode <= 0o7777).ok_or_else(bad)?);
                }
                ("uid", Some(value)) => mount.uid = value.parse().map_err(|_| bad())?,
                ("gid", Some(value)) => mount.gid = value.parse().map_err(|_| bad())?,
                ("size", Some(value)) => {
                    mount.size = units::bytes(value).ok_or_else(bad)?;
                }
                ("sharing", Some(value)) => {
                    sharing = Some(match value.to_ascii_lowercase().as_str() {
                        "shared" => Sharing::Shared,
                        "locked" => Sharing::Locked,
                        "private" => Sharing::Private,
                        other => return Err(MountError::Sharing(other.to_owned())),
                    });
                }
                _ => return Err(MountError::Key(key.clone(), field.clone())),
            }
        }
        match (&mut mount.kind, sharing) {
            (MountKind::Cache(own), Some(sharing)) => *own = sharing,
            (_, Some(_)) => return Err(MountError::SharingWithoutCache),
            (_, None) => {}
        }
        let needs_target = matches!(
            mount.kind,
            MountKind::Bind | MountKind::Cache(_) | MountKind::Tmpfs
        );
        if needs_target && mount.target.is_empty() {
            return Err(MountError::MissingTarget);
        }
        if mount.kind == MountKind::Secret && mount.id.is_empty() {
            // As in Docker, the ID defaults to the last component of the path.
            let path = if mount.source.is_empty() {
                &mount.target
            } else {
                &mount.source
            };
            mount.id = path.rsplit('/').next().unwrap_or_default().to_owned();
            if mount.id.is_empty() {
                return Err(MountError::MissingSecret);
            }
        }
        Ok(mount)
    }
}

/// Splits one CSV record (RFC 4180): a field in double quotes may contain commas, and `""` for a quote.
fn csv_fields(text: &str) -> Result<Vec<String>, MountError> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if is_quoted || field.is_empty() => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            c => field.push(c),
        }
    }
    if is_quoted {
        return Err(MountError::UnclosedQuote(text.to_owned()));
    }
    fields.push(field);
    Ok(fields)
}
