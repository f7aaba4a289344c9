//! The additional OCI runtimes that are configured on this node.

use std::{collections::BTreeMap, path::PathBuf};

/// The names of the built-in runtime, unless one of them is configured as another program.
pub const OWN: [&str; 3] = ["shoal", "runc", "io.containerd.runc.v2"];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Runtimes {
    /// The path of each runtime, by name.
    pub others: BTreeMap<String, PathBuf>,
    /// The default runtime. Empty selects the built-in one.
    pub default: String,
}

/// Docker's message, followed by a hint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown or invalid runtime name: {0}; register a runtime with \"shoal daemon --add-runtime {0}=PROGRAM\""
)]
pub struct UnknownRuntime(String);

impl Runtimes {
    /// Returns the path of a runtime, or `None` for the built-in one.
    pub fn find(&self, name: &str) -> Result<Option<&PathBuf>, UnknownRuntime> {
        let name = if name.is_empty() { &self.default } else { name };
        match self.others.get(name) {
            Some(program) => Ok(Some(program)),
            None if name.is_empty() || OWN.contains(&name) => Ok(None),
            None => Err(UnknownRuntime(name.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_program_s_or_the_engine_s() {
        let crun = PathBuf::from("/usr/bin/crun");
        let mut runtimes = Runtimes {
            others: [("crun".to_owned(), crun.clone())].into(),
            default: String::new(),
        };
        for own in ["", "shoal", "runc"] {
            assert_eq!(runtimes.find(own), Ok(None), "{own}");
        }
        assert_eq!(runtimes.find("crun"), Ok(Some(&crun)));
        let text = runtimes.find("kata").expect_err("unknown").to_string();
        assert!(text.starts_with("unknown or invalid runtime name: kata;"));
        runtimes.default = "crun".to_owned();
        assert_eq!(runtimes.find(""), Ok(Some(&crun)));
        assert_eq!(runtimes.find("runc"), Ok(None));
    }
}
