//! `--secret` and `--config`: `NAME`, or `source=,target=,uid=,gid=,mode=`.

use shoal_api_types::{client::DataKind, wire};
use shoal_compose::syntax::{BadValue, csv};

use crate::text::number::{TOO_LARGE, uint};

/// A secret or config that is mounted as a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileReference {
    pub source: String,
    pub target: String,
    pub uid: String,
    pub gid: String,
    /// Permission bits.
    pub mode: u32,
}

impl FileReference {
    fn parse(text: &str, kind: &str) -> Result<Self, BadValue> {
        let mut reference = Self {
            source: String::new(),
            target: String::new(),
            uid: "0".into(),
            gid: "0".into(),
            mode: 0o444,
        };
        let fields = csv::fields(text)?;
        if let [name] = fields.as_slice()
            && !name.contains('=')
        {
            reference.source.clone_from(name);
            reference.target.clone_from(name);
            return Ok(reference);
        }
        for field in fields {
            let (key, value) = field
                .split_once('=')
                .filter(|(key, _)| !key.is_empty())
                .ok_or_else(|| {
                    BadValue::new(format!("invalid field '{field}' must be a key=value pair"))
                })?;
            match key.to_lowercase().as_str() {
                "source" | "src" => value.clone_into(&mut reference.source),
                "target" => value.clone_into(&mut reference.target),
                "uid" => value.clone_into(&mut reference.uid),
                "gid" => value.clone_into(&mut reference.gid),
                "mode" => {
                    let invalid = |why| BadValue::new(format!("invalid mode specified: {why}"));
                    let mode = uint(value).map_err(|error| invalid(error.to_string()))?;
                    reference.mode = mode.try_into().map_err(|_| invalid(TOO_LARGE.to_owned()))?;
                }
                _ => {
                    return Err(BadValue::new(format!(
                        "invalid field in {kind} request: {key}"
                    )));
                }
            }
        }
        if reference.source.is_empty() {
            return Err(BadValue::new("source is required"));
        }
        if reference.target.is_empty() {
            reference.target.clone_from(&reference.source);
        }
        Ok(reference)
    }

    pub fn config(text: &str) -> Result<Self, BadValue> {
        Self::parse(text, "config")
    }

    pub fn secret(text: &str) -> Result<Self, BadValue> {
        Self::parse(text, "secret")
    }

    /// `id` is the ID of the secret or config.
    pub fn to_wire(&self, kind: DataKind, id: &str) -> wire::FileReference {
        let mut file = wire::FileReference {
            file: Some(wire::File {
                name: self.target.clone(),
                uid: self.uid.clone(),
                gid: self.gid.clone(),
                mode: self.mode,
            }),
            ..wire::FileReference::default()
        };
        let source = self.source.clone();
        match kind {
            DataKind::Secret => (file.secret_id, file.secret_name) = (id.to_owned(), source),
            DataKind::Config => (file.config_id, file.config_name) = (id.to_owned(), source),
        }
        file
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_name_a_file() {
        let short = FileReference::secret("db").unwrap();
        assert_eq!((short.target.as_str(), short.mode), ("db", 0o444));
        let long = FileReference::config("source=db,target=/etc/db,uid=1,gid=2,mode=0400").unwrap();
        assert_eq!(
            (
                long.source.as_str(),
                long.target.as_str(),
                long.uid.as_str(),
                long.gid.as_str()
            ),
            ("db", "/etc/db", "1", "2")
        );
        assert_eq!(long.mode, 0o400);
    }

    #[test]
    fn bad_references_say_what_docker_says() {
        let cases = [
            ("target=x", "source is required"),
            (
                "source=x,foo",
                "invalid field 'foo' must be a key=value pair",
            ),
            ("source=x,foo=y", "invalid field in secret request: foo"),
            (
                "source=x,mode=9z",
                "invalid mode specified: must be a non-negative integer",
            ),
        ];
        for (text, message) in cases {
            assert_eq!(
                FileReference::secret(text).unwrap_err().to_string(),
                message
            );
        }
    }
}
