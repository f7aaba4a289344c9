//! Writes the files of a container as an archive, from which the cluster makes an image.

use std::{
    collections::BTreeSet,
    io::{self, BufWriter, Read, Write},
    thread,
};

use futures_util::StreamExt as _;
use shoal_api_types::client::Client;
use shoal_project::model::scratch::is_transient;

use super::list;
use crate::{
    error::{CliError, Result},
    json::text,
};

/// The `Kind` of a change whose path the image does not have.
const ADDED: u8 = 1;

/// Omits what only the running processes need. A stale PID file would prevent every start.
pub(super) async fn print(docker: &Client, container: &str) -> Result {
    let changes = list(docker, &["containers", container, "changes"]).await?;
    let added = changes
        .iter()
        .filter(|change| change["Kind"] == ADDED)
        .map(|change| text(change, "/Path"));
    let omitted = added
        .filter(|path| is_transient(path))
        .map(|path| path.trim_matches('/').to_owned())
        .collect();

    let (reader, mut writer) = io::pipe().map_err(CliError::file(container))?;
    let copier = thread::spawn(move || copy(reader, BufWriter::new(io::stdout().lock()), &omitted));
    let mut archive = docker.export_container(container).await?;
    while let Some(bytes) = archive.next().await {
        // The copier reports why it has ended.
        if writer.write_all(&bytes?).is_err() {
            break;
        }
    }

    drop(writer);
    copier
        .join()
        .expect("the copier does not panic")
        .map_err(CliError::file(container))
}

/// Copies the other members unchanged, each with the PAX header that precedes it.
fn copy(input: impl Read, output: impl Write, omitted: &BTreeSet<String>) -> io::Result<()> {
    let (mut input, mut output) = (tar::Archive::new(input), tar::Builder::new(output));
    let mut extension: Option<(tar::Header, Vec<u8>)> = None;
    for entry in input.entries()?.raw(true) {
        let mut entry = entry?;
        let header = entry.header().clone();
        if header.entry_type().is_pax_local_extensions() {
            entry.read_to_end(&mut extension.insert((header, Vec::new())).1)?;
            continue;
        }

        let own = extension.take();
        let mut records = own
            .iter()
            .flat_map(|(_, data)| tar::PaxExtensions::new(data))
            .flatten();
        let long = records.find(|record| record.key() == Ok("path"));
        let path = long.map_or_else(|| header.path_bytes(), |record| record.value_bytes().into());
        if !omitted.contains(String::from_utf8_lossy(&path).trim_matches('/')) {
            if let Some((header, data)) = &own {
                output.append(header, &data[..])?;
            }
            output.append(&header, entry)?;
        }
    }
    output.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(paths: &[&str]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for path in paths {
            let mut header = tar::Header::new_ustar();
            header.set_size(1);
            archive
                .append_pax_extensions([("path", path.as_bytes())])
                .unwrap();
            archive
                .append_data(&mut header, "short", &b"1"[..])
                .unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn a_member_is_omitted_with_its_extended_header() {
        let (all, mut rest) = (archive(&["a", "b.pid", "c"]), Vec::new());
        copy(&all[..], &mut rest, &["b.pid".to_owned()].into()).unwrap();
        assert_eq!(rest, archive(&["a", "c"]));
    }
}
