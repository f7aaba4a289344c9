//! Describes a saved image as text: its configuration, the steps that created layers, and the files
//! that differ from its base image.

use std::{
    collections::BTreeMap,
    io::Read,
    time::{Duration, SystemTime},
};

use flate2::read::MultiGzDecoder;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tar::{Archive, EntryType};

/// The modification time of context files.
const DATE: u64 = 1_646_370_367;

/// Only busybox is larger than this, and its contents differ between machines.
const LARGE: usize = 64 << 10;

/// Files by path. Each hard link has an entry.
type Files = BTreeMap<String, File>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct File {
    is_directory: bool,
    /// The description in the listing.
    look: String,
    /// The layer number and path where the file first appeared. Hard links share it.
    first: (usize, String),
}

/// Lists an image. `bases` contains the layer digests of each base image.
pub(super) fn of(archive: &[u8], bases: &[Vec<String>]) -> Vec<String> {
    let mut parts = BTreeMap::new();
    for entry in Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        parts.insert(entry.path().unwrap().display().to_string(), bytes);
    }
    let json = |name: &str| -> Value { serde_json::from_slice(&parts[name]).unwrap() };
    let manifest = &json("manifest.json")[0];
    let image = json(manifest["Config"].as_str().unwrap());
    let digests: Vec<String> = serde_json::from_value(image["rootfs"]["diff_ids"].clone()).unwrap();
    let below = bases.iter().filter(|base| digests.starts_with(base));
    let below = below.map(Vec::len).max().unwrap_or(0);

    let (mut files, mut base) = (Files::new(), Files::new());
    let names: Vec<String> = serde_json::from_value(manifest["Layers"].clone()).unwrap();
    let mut is_filled = Vec::new();
    for (number, name) in names.iter().enumerate() {
        is_filled.push(lay(&mut files, &parts[name], number));
        if number + 1 == below {
            base = files.clone();
        }
    }
    let mut lines = settings(&image);
    lines.push(steps(&image, &is_filled, below));
    lines.extend(changes(&base, &files));
    lines
}

/// Returns one line for each configuration field that is set.
fn settings(image: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(author) = image["author"].as_str() {
        lines.push(format!("Author {author}"));
    }
    if let Some(time) = image["created"].as_str().filter(|time| *time < "2022") {
        lines.push(format!("Created {time}"));
    }
    let config = image["config"].as_object().unwrap();
    for (name, value) in config {
        match value {
            // These fields are internal to dockerd.
            _ if ["ArgsEscaped", "Hostname", "Image"].contains(&name.as_str()) => {}
            Value::Null | Value::Bool(false) => {}
            Value::String(text) if text.is_empty() => {}
            Value::Array(values) if values.is_empty() => {}
            Value::String(text) => lines.push(format!("{name} {text}")),
            Value::Array(values) if name == "Env" => {
                let values = values.iter().filter_map(Value::as_str);
                lines.extend(values.map(|value| format!("Env {}", value.escape_debug())));
            }
            Value::Object(values) if name != "Healthcheck" => {
                let line = |(key, value): (&String, &Value)| format!("{name} {key} {value}");
                lines.extend(values.iter().map(line));
            }
            value => lines.push(format!("{name} {value}")),
        }
    }
    lines
}

/// The instructions whose layers have files.
fn steps(image: &Value, is_filled: &[bool], below: usize) -> String {
    let history = image["history"].as_array().into_iter().flatten();
    let made = history.filter(|step| step["empty_layer"] != true);
    let made = made
        .zip(is_filled)
        .skip(below)
        .filter(|(_, is_filled)| **is_filled);
    let names = made.map(|(step, _)| {
        let by = step["created_by"].as_str().unwrap_or_default();
        format!(" {}", by.split(' ').next().unwrap_or_default())
    });
    format!("Layers{}", names.collect::<String>())
}

/// Applies a layer to `files`, and returns whether the layer has any entries.
fn lay(files: &mut Files, layer: &[u8], number: usize) -> bool {
    // Shoal saves compressed layers, and dockerd does not.
    let layer: Box<dyn Read> = match layer {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(layer)),
        _ => Box::new(layer),
    };
    let (mut added, mut is_filled) = (Files::new(), false);
    for entry in Archive::new(layer).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = path(&entry.path_bytes());
        is_filled |= !path.is_empty();
        let (directory, name) = path.rsplit_once('/').unwrap_or_default();
        if name == ".wh..wh..opq" {
            remove(files, directory, false);
        } else if let Some(gone) = name.strip_prefix(".wh.") {
            remove(files, &format!("{directory}/{gone}"), true);
        } else if entry.header().entry_type() == EntryType::Link {
            let target = self::path(&entry.link_name_bytes().unwrap());
            let file = added.get(&target).or_else(|| files.get(&target));
            let file = file
                .unwrap_or_else(|| panic!("{path} is a link to {target}"))
                .clone();
            added.insert(path, file);
        } else {
            let file = File {
                is_directory: entry.header().entry_type() == EntryType::Directory,
                look: look(&mut entry),
                first: (number, path.clone()),
            };
            added.insert(path, file);
        }
    }
    for (path, file) in added {
        if !file.is_directory {
            remove(files, &path, false);
        }
        files.insert(path, file);
    }
    is_filled
}

/// Removes everything below `path`. With `whole`, also removes `path` itself.
fn remove(files: &mut Files, path: &str, whole: bool) {
    let below = format!("{path}/");
    files.retain(|name, _| !(name.starts_with(&below) || whole && name == path));
}

/// Normalizes a path to an absolute one without repeated slashes.
fn path(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let names = text.split('/').filter(|name| !matches!(*name, "" | "."));
    names.flat_map(|name| ["/", name]).collect()
}

fn look(entry: &mut tar::Entry<'_, impl Read>) -> String {
    let header = entry.header().clone();
    let kind = match header.entry_type() {
        EntryType::Directory => "dir ",
        EntryType::Symlink => {
            let target = entry.link_name_bytes().unwrap_or_default();
            return format!("-> {}", String::from_utf8_lossy(&target));
        }
        EntryType::Fifo => "pipe ",
        EntryType::Char => "device ",
        _ => "",
    };
    let mode = header.mode().unwrap() & 0o7777;
    let mut look = format!(
        "{kind}{mode:o} {}:{}",
        header.uid().unwrap(),
        header.gid().unwrap()
    );
    if kind == "device " {
        let number = |number: std::io::Result<Option<u32>>| number.unwrap().unwrap_or_default();
        let (major, minor) = (number(header.device_major()), number(header.device_minor()));
        look = format!("{look} {major},{minor}");
    }
    if kind.is_empty() {
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        let date = date(header.mtime().unwrap());
        look = format!("{look} {}{date}", content(&bytes));
    }
    look
}

/// Returns a short text unchanged, and a digest for other contents.
fn content(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= 400 => format!("{text:?}"),
        _ if bytes.len() > LARGE => "busybox".to_owned(),
        _ => {
            let digest = Sha256::digest(bytes);
            let digits = digest.iter().take(6).map(|byte| format!("{byte:02x}"));
            format!("{} bytes {}", bytes.len(), digits.collect::<String>())
        }
    }
}

/// Formats a modification time. The fixed time of context files is omitted.
fn date(seconds: u64) -> String {
    let yesterday = SystemTime::now() - Duration::from_hours(24);
    let recent = yesterday.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    match seconds {
        DATE => String::new(),
        _ if seconds > recent.as_secs() => " now".to_owned(),
        _ => format!(" @{seconds}"),
    }
}

/// Lists the files that were added, changed or removed relative to the base image.
fn changes(base: &Files, files: &Files) -> Vec<String> {
    let mut lines = Vec::new();
    let mut names: BTreeMap<&(usize, String), &String> = BTreeMap::new();
    for (path, file) in files {
        let first = *names.entry(&file.first).or_insert(path);
        // A layer also contains the unchanged parent directories of its files.
        if base.get(path).is_some_and(|below| below.look == file.look) {
            continue;
        }
        let look = if first == path {
            file.look.clone()
        } else {
            format!("is {first}")
        };
        lines.push(format!("{} {look}", path.escape_debug()));
    }
    let gone = base.keys().filter(|path| !files.contains_key(*path));
    lines.extend(gone.map(|path| format!("{path} is gone")));
    lines
}
