//! The `tag` option, which identifies a container's lines at a log server.

use super::{LogDriver, LogDriverError};
use crate::template;

/// A container property that a tag can refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagPart<'a> {
    /// The first twelve digits.
    Id,
    FullId,
    Name,
    /// The first twelve digits.
    ImageId,
    ImageFullId,
    ImageName,
    Command,
    DaemonName,
    Label(&'a str),
}

impl<'a> TagPart<'a> {
    fn parse(expression: &'a str) -> Option<Self> {
        if let Some(key) = expression.strip_prefix("index .ContainerLabels ") {
            let key = key.trim().strip_prefix('"')?.strip_suffix('"')?;
            return Some(Self::Label(key));
        }
        Some(match expression {
            ".ID" => Self::Id,
            ".FullID" | ".ContainerID" => Self::FullId,
            ".Name" => Self::Name,
            ".ImageID" => Self::ImageId,
            ".ImageFullID" | ".ContainerImageID" => Self::ImageFullId,
            ".ImageName" | ".ContainerImageName" => Self::ImageName,
            ".Command" => Self::Command,
            ".DaemonName" => Self::DaemonName,
            _ => return None,
        })
    }
}

impl LogDriver {
    /// Expands the `tag` option, calling `value` for each placeholder. The default is the
    /// container's short id.
    pub fn tag(&self, value: impl Fn(TagPart<'_>) -> String) -> Result<String, LogDriverError> {
        const REASON: &str = "valid placeholders are {{.ID}}, {{.FullID}}, {{.Name}}, {{.ImageID}}, {{.ImageFullID}}, {{.ImageName}}, \
                              {{.Command}}, {{.DaemonName}} and {{index .ContainerLabels \"KEY\"}}";
        let text = match self.option("tag") {
            "" => "{{.ID}}",
            text => text,
        };
        let bad = || self.bad("tag", REASON);
        let error = |error: template::FillError| match error {
            template::FillError::Unclosed => bad(),
            template::FillError::TooLong => self.bad("tag", "it expands to more than 16 MiB"),
        };
        template::fill(text, error, |expression| {
            TagPart::parse(expression).map(&value).ok_or_else(bad)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_names_parts_of_the_container() {
        let tag = |text: &str| {
            let driver = LogDriver {
                name: "syslog".to_owned(),
                options: [("tag".to_owned(), text.to_owned())].into(),
            };
            driver.tag(|part| format!("{part:?}"))
        };
        assert_eq!(tag("").unwrap(), "Id");
        assert_eq!(tag("a/{{.Name}}.{{ .ID }}").unwrap(), "a/Name.Id");
        let label = r#"{{index .ContainerLabels "com.docker.swarm.service.name"}}"#;
        let expected = r#"Label("com.docker.swarm.service.name")"#;
        assert_eq!(tag(label).unwrap(), expected);
        for bad in ["{{.Colour}}", "{{.ID", "{{range .ContainerLabels}}{{end}}"] {
            let said = tag(bad).unwrap_err().to_string();
            assert!(said.contains("{{.ImageName}}"), "{said}");
        }
    }
}
