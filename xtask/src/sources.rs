//! Reads formatted source as text, for the checks of its structure.

use std::{collections::BTreeMap, fs, path::Path};

/// The code of each file without tests and comments, by its path below `crates`.
pub(crate) type Sources = BTreeMap<String, String>;

/// Adds the files of `directory`, which is below `crates`.
pub(crate) fn read(directory: &str, sources: &mut Sources) -> anyhow::Result<()> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    for entry in fs::read_dir(crates.join(directory))? {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().display());
        if path.contains("tests") || path.contains("/simulation") {
            continue;
        }

        if entry.file_type()?.is_dir() {
            read(&path, sources)?;
        } else {
            let text = fs::read_to_string(entry.path())?;
            let product = text
                .lines()
                .take_while(|line| !line.ends_with("mod tests {"));
            let code: Vec<_> = product
                .filter(|line| !line.trim().starts_with("//"))
                .collect();
            sources.insert(path, code.join("\n"));
        }
    }
    Ok(())
}
