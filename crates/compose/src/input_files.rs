//! Reads Compose files and env files, in the encodings that editors, Windows and spreadsheets produce.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crate::error::{LoadError, Result, lower_os};

/// The maximum size of an input file. It prevents reading a whole device or disk image by mistake.
const LIMIT: u64 = 16 << 20;

/// Avoids reading a huge file by mistake. The daemon enforces the exact limits, but would refuse a
/// request for a larger file without naming them.
const READ_LIMIT: u64 = 2 << 20;

/// Reads the content of a secret or config from a file, or from standard input for `-`.
pub fn read_content(file: &str) -> Result<Vec<u8>> {
    let mut data = Vec::new();
    let result = if file == "-" {
        io::stdin().take(READ_LIMIT).read_to_end(&mut data)
    } else {
        File::open(file).and_then(|file| file.take(READ_LIMIT).read_to_end(&mut data))
    };
    result.map_err(LoadError::file(&format!(
        "error reading content from {file:?}"
    )))?;
    if data.len() as u64 == READ_LIMIT {
        return Err(LoadError::message(format!(
            "{file:?} is too large: a secret must be smaller than 500 KiB, and a config may have 1000 KiB"
        )));
    }
    Ok(data)
}

/// Reads a file, or standard input for `-`, and normalizes line endings to `\n`.
pub fn read(name: &str) -> Result<String> {
    if name != "-" {
        return read_file(Path::new(name));
    }
    let bytes = bounded(io::stdin().lock()).map_err(LoadError::file("standard input"))?;
    text(name, &bytes)
}

/// Reads standard input as text, and keeps its line endings.
pub fn read_value() -> Result<String> {
    let bytes = bounded(io::stdin().lock()).map_err(LoadError::file("standard input"))?;
    characters(&bytes).map_err(|why| LoadError::message(format!("standard input{why}")))
}

/// Like [`read`], but `-` has no special meaning.
pub fn read_file(path: &Path) -> Result<String> {
    let name = path.display().to_string();
    text(&name, &read_bytes(path)?)
}

/// Reads a file of at most [`LIMIT`] bytes.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    let name = path.display().to_string();
    File::open(path).and_then(bounded).map_err(|error| {
        let why = lower_os(&error);
        LoadError::message(format!("open {name}: {why}"))
    })
}

pub fn bounded(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(LIMIT + 1).read_to_end(&mut bytes)? as u64 > LIMIT {
        let size = LIMIT >> 20;
        return Err(io::Error::other(format!(
            "larger than {size} MiB, which is too large for this kind of file"
        )));
    }
    Ok(bytes)
}

fn text(name: &str, bytes: &[u8]) -> Result<String> {
    decode(bytes).map_err(|why| LoadError::message(format!("{name}{why}")))
}

/// The reason why a file cannot be read as text. Each message is appended to the file name, so it starts with a colon.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum EncodingError {
    #[error(": is in UTF-32; save it as UTF-8")]
    Utf32,
    #[error(": is not valid UTF-8 or UTF-16; save it as UTF-8")]
    Utf16,
    #[error(":{line}: byte 0x{byte:02x} is not UTF-8; save the file as UTF-8")]
    Utf8 { line: usize, byte: u8 },
    #[error(":{line}: contains a zero byte; this is not a text file")]
    Nul { line: usize },
}

fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = characters(bytes)?;
    Ok(if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n")
    } else {
        text
    })
}

fn characters(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(EncodingError::Utf32);
        }
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest)?,
        // Detect UTF-16 without a byte order mark. In other encodings, text has no zero in its first two bytes.
        [0, second, ..] if *second != 0 => utf16(bytes, u16::from_be_bytes)?,
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        _ => utf8(bytes)?,
    };
    if let Some(at) = text.find('\0') {
        let line = line_of(&text.as_bytes()[..at]);
        return Err(EncodingError::Nul { line });
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (units, rest) = bytes.as_chunks();
    let units: Vec<u16> = units.iter().map(|pair| unit(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        _ => Err(EncodingError::Utf16),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, EncodingError> {
    // The error reports only the invalid byte and its line number, because the line may contain a password.
    std::str::from_utf8(bytes)
        .map(str::to_owned)
        .map_err(|error| {
            let (valid, rest) = bytes.split_at(error.valid_up_to());
            let byte = rest.first().copied().unwrap_or_default();
            let line = line_of(valid);
            EncodingError::Utf8 { line, byte }
        })
}

/// Returns the number of the line that follows the bytes `before`. Lines are counted from 1.
fn line_of(before: &[u8]) -> usize {
    before.split(|b| *b == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "a: ü\nb: 2\n";
        let windows = text.replace('\n', "\r\n");
        let units = |text: &str| text.encode_utf16().collect::<Vec<_>>();
        let little =
            |text: &str| -> Vec<u8> { units(text).iter().flat_map(|u| u.to_le_bytes()).collect() };
        let big =
            |text: &str| -> Vec<u8> { units(text).iter().flat_map(|u| u.to_be_bytes()).collect() };
        for bytes in [
            text.as_bytes().to_vec(),
            windows.clone().into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{windows}").into_bytes(),
            little(&format!("\u{feff}{windows}")),
            big(&format!("\u{feff}{text}")),
            little(text),
            big(text),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        assert_eq!(
            decode(b"a: 1\nb: Gr\xfc\xdfe\n").map_err(|error| error.to_string()),
            Err(":2: byte 0xfc is not UTF-8; save the file as UTF-8".into())
        );
        assert_eq!(
            decode(b"abc\nd\0").map_err(|error| error.to_string()),
            Err(":2: contains a zero byte; this is not a text file".into())
        );
        assert!(decode(&[0xff, 0xfe, b'a']).is_err());
    }

    #[test]
    fn a_device_is_not_read_to_its_end() {
        let error = read("/dev/zero").unwrap_err().to_string();
        assert_eq!(
            error,
            "open /dev/zero: larger than 16 MiB, which is too large for this kind of file"
        );
    }
}
