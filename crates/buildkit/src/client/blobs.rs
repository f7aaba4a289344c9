//! Serves the blobs of a cache directory, which is an OCI image layout.

use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt as _, AsyncWriteExt as _},
};

use crate::{
    content::{CHUNK_SIZE, ReadRequest, ReadResponse, WriteRequest},
    grpc::{Messages, Response, Status, encode, respond_stream},
    messages::Empty,
};

/// A directory that a build may use as a cache.
#[derive(Debug, Clone)]
pub struct CacheDirectory {
    pub path: PathBuf,
    pub is_writable: bool,
}

/// Returns the path of a blob. The daemon chooses the digest, so it is validated.
fn blob_path(directory: &Path, digest: &str) -> Result<PathBuf, Status> {
    let is_hex = |hex: &&str| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    let hex = digest.strip_prefix("sha256:").filter(is_hex);
    let hex = hex.ok_or_else(|| Status::invalid(format!("invalid digest {digest:?}")))?;
    Ok(directory.join("blobs/sha256").join(hex))
}

pub(super) async fn read(directory: &Path, messages: Messages) -> Result<Response, Status> {
    let ReadRequest { digest } = messages.one().await?;
    let path = blob_path(directory, &digest)?;
    let missing = |error| Status::not_found(format!("{}: {error}", path.display()));
    let file = File::open(&path).await.map_err(missing)?;
    Ok(respond_stream(stream::try_unfold(file, next_chunk)))
}

async fn next_chunk(mut file: File) -> Result<Option<(Bytes, File)>, Status> {
    let mut data = BytesMut::with_capacity(CHUNK_SIZE);
    let count = file.read_buf(&mut data).await?;
    let data = data.freeze();
    Ok((count > 0).then(|| (encode(&ReadResponse { data }), file)))
}

/// Receives a blob. It appears under its digest only when it is complete.
pub(super) async fn write(directory: &Path, mut messages: Messages) -> Result<Response, Status> {
    let first: WriteRequest = messages.next().await?.unwrap_or_default();
    let path = blob_path(directory, &first.expected)?;
    let existing = fs::metadata(&path).await;
    if existing.is_ok_and(|file| file.len() == first.total) {
        return Err(Status::new(Status::ALREADY_EXISTS, "the blob exists"));
    }
    fs::create_dir_all(directory.join("blobs/sha256")).await?;
    // Clients in different containers can share the directory and have the same process ID.
    let partial = path.with_extension(format!(
        "{}.partial",
        jiff::Timestamp::now().as_nanosecond()
    ));
    let upload = Upload {
        file: File::create_new(&partial).await?,
        partial: Partial(partial),
        path,
        total: first.total,
        request: Some(first),
        messages,
    };
    Ok(respond_stream(stream::try_unfold(upload, Upload::step)))
}

/// An incomplete file, which is deleted on drop.
struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        // After a successful upload, the file has another name.
        let _ = std::fs::remove_file(&self.0);
    }
}

struct Upload {
    file: File,
    partial: Partial,
    path: PathBuf,
    total: u64,
    /// A request that was read and not yet answered.
    request: Option<WriteRequest>,
    messages: Messages,
}

impl Upload {
    /// Handles the next request, and returns its response.
    async fn step(mut self) -> Result<Option<(Bytes, Self)>, Status> {
        if self.request.is_none() {
            self.request = self.messages.next().await?;
        }
        let Some(request) = self.request.take() else {
            return Ok(None);
        };
        self.file.write_all(&request.data).await?;
        if request.action == WriteRequest::COMMIT {
            self.file.flush().await?;
            if self.file.metadata().await?.len() != self.total {
                return Err(Status::invalid("the blob is incomplete"));
            }
            self.file.sync_data().await?;
            fs::rename(&self.partial.0, &self.path).await?;
        }
        Ok(Some((encode(&Empty {}), self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_cannot_name_a_file_outside_the_directory() {
        let path = |digest: &str| blob_path(Path::new("/cache"), digest);
        let hex = "a".repeat(64);
        let expected = PathBuf::from(format!("/cache/blobs/sha256/{hex}"));
        assert_eq!(path(&format!("sha256:{hex}")), Ok(expected));
        for digest in [
            format!("sha256:../../../{}", &hex[9..]),
            "sha256:".to_owned(),
            hex,
        ] {
            assert!(path(&digest).is_err(), "{digest}");
        }
    }
}
