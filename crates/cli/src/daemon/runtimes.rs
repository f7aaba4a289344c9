//! The daemon's flags `--add-runtime` and `--default-runtime`.

use std::{
    collections::BTreeMap,
    env,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use shoal_engine::container::runtimes::{OWN, Runtimes};

/// Parses `NAME=PROGRAM` values. The last value of a name wins.
pub(super) fn parse(words: &[String], default: &str) -> Result<Runtimes> {
    let mut others = BTreeMap::new();
    for word in words {
        let Some((name, program)) = word.split_once('=') else {
            bail!("--add-runtime {word:?}: expected NAME=PROGRAM, such as crun=/usr/bin/crun");
        };
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
        ensure!(
            !name.is_empty() && name.chars().all(is_plain),
            "--add-runtime {word:?}: the name may only contain letters, digits, \"_\", \".\" and \"-\""
        );
        ensure!(
            name != OWN[0],
            "--add-runtime {word:?}: the name {name} is reserved for the built-in runtime"
        );
        others.insert(name.to_owned(), find(program, word)?);
    }
    let runtimes = Runtimes {
        others,
        default: default.to_owned(),
    };
    if let Err(error) = runtimes.find("") {
        bail!("--default-runtime: {error}");
    }
    Ok(runtimes)
}

/// Returns the absolute path of an executable, searching `PATH` for a bare name.
fn find(program: &str, word: &str) -> Result<PathBuf> {
    let can_run = |path: &Path| {
        let metadata = path.metadata();
        metadata.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let candidates: Vec<PathBuf> = if program.contains('/') {
        vec![program.into()]
    } else {
        let path = env::var_os("PATH").unwrap_or_default();
        let directories = env::split_paths(&path);
        directories
            .map(|directory| directory.join(program))
            .collect()
    };
    match candidates.into_iter().find(|path| can_run(path)) {
        Some(path) => Ok(std::path::absolute(path)?),
        None => bail!("--add-runtime {word:?}: {program:?} was not found or is not executable"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn a_runtime_is_a_name_and_a_program_that_there_is() {
        let runtimes = parse(&words(&["one=/bin/sh", "two=sh"]), "two").expect("valid");
        assert_eq!(runtimes.others["one"], Path::new("/bin/sh"));
        assert!(runtimes.others["two"].is_absolute());
        assert_eq!(runtimes.default, "two");
        for (wrong, default, reason) in [
            ("crun", "", "expected NAME=PROGRAM"),
            ("=/bin/sh", "", "may only contain letters"),
            ("a b=/bin/sh", "", "may only contain letters"),
            ("shoal=/bin/sh", "", "reserved for the built-in runtime"),
            ("crun=/no/such", "", "\"/no/such\" was not found"),
            ("crun=/etc", "", "is not executable"),
            (
                "crun=/bin/sh",
                "kata",
                "--default-runtime: unknown or invalid runtime name: kata",
            ),
        ] {
            let text = parse(&words(&[wrong]), default)
                .expect_err(wrong)
                .to_string();
            assert!(text.contains(reason), "{wrong}: {text}");
        }
    }
}
