//! Looks up time zones in the host's database.

use std::{fs, path::Path};

use shoal_types::spec::Zone;

const DATABASE: &str = "/usr/share/zoneinfo";

/// Returns the current rule of the zone `name`, which is the last line of its file (RFC 8536, section 3.3).
pub fn find(name: &str) -> Option<Zone> {
    find_in(Path::new(DATABASE), name)
}

fn find_in(database: &Path, name: &str) -> Option<Zone> {
    // Zone names start with a capital letter and have no dots, so the path stays in the database.
    if !name.starts_with(|first: char| first.is_ascii_uppercase()) || name.contains('.') {
        return None;
    }
    let file = fs::read(database.join(name)).ok()?;
    let body = file.strip_prefix(b"TZif")?.strip_suffix(b"\n")?;
    let rule = body.rsplit(|byte| *byte == b'\n').next()?;
    Zone::from_rule(str::from_utf8(rule).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_zone_files_in_the_database_are_read() {
        let root = tempfile::tempdir().unwrap();
        let database = root.path().join("zoneinfo");
        fs::create_dir_all(database.join("Asia")).unwrap();
        let outside = root.path().join("Outside");
        for path in [&database.join("Asia/Tokyo"), &outside] {
            fs::write(path, b"TZif2\0\n\xff\nJST-9\n").unwrap();
        }
        fs::write(database.join("Text"), "\nJST-9\n").unwrap();
        assert_eq!(
            find_in(&database, "Asia/Tokyo"),
            Some(Zone::from_rule("JST-9").unwrap())
        );
        for name in [
            "",
            "Asia",
            "Text",
            "Asia/../../Outside",
            outside.to_str().unwrap(),
        ] {
            assert_eq!(find_in(&database, name), None, "{name}");
        }
    }
}
