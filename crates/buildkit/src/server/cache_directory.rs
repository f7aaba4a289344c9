//! Reads and writes the blobs in a cache directory of the client.

use std::{fs::File, io, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};
use shoal_engine::image::{BlobSource, Descriptor, Digest};
use tokio::{io::AsyncReadExt as _, sync::mpsc::Sender};

use super::session::Session;
use crate::{
    content::{CHUNK_SIZE, ReadRequest, ReadResponse, WriteRequest},
    grpc::{Call, Messages, Status, encode},
    messages::Empty,
    protocol,
};

#[derive(Clone)]
pub(super) struct CacheDirectory {
    pub(super) session: Arc<Session>,
    /// The path on the client's machine.
    pub(super) path: String,
}

impl CacheDirectory {
    async fn start_read(self, digest: String) -> Result<Messages, Status> {
        let call = self
            .session
            .content(protocol::READ_BLOB, &self.path)
            .await?;
        // If the call has failed, reading the response returns the cause.
        let _ = call.sender.send(encode(&ReadRequest { digest })).await;
        Ok(call.messages)
    }

    /// Writes a blob, unless the directory has it.
    pub(super) async fn write(&self, blob: &Descriptor, file: File) -> Result<(), Status> {
        let call = self.session.content(protocol::WRITE_BLOB, &self.path);
        let Call {
            sender,
            mut messages,
        } = call.await?;
        let open = WriteRequest {
            reference: blob.digest.to_string(),
            total: blob.size,
            expected: blob.digest.to_string(),
            ..WriteRequest::default()
        };
        // If the call has failed, reading the response returns the cause.
        let _ = sender.send(encode(&open)).await;
        let written = async {
            messages.next::<Empty>().await?;
            tokio::try_join!(send(file, sender), drain(messages))
        };
        match written.await {
            Err(status) if status.code != Status::ALREADY_EXISTS => Err(status),
            _ => Ok(()),
        }
    }
}

/// Sends the content of a blob and commits it, without waiting for the responses.
async fn send(file: File, sender: Sender<Bytes>) -> Result<(), Status> {
    let (mut file, mut offset) = (tokio::fs::File::from_std(file), 0);
    loop {
        let mut data = BytesMut::with_capacity(CHUNK_SIZE);
        let count = file.read_buf(&mut data).await?;
        let request = WriteRequest {
            action: if count == 0 {
                WriteRequest::COMMIT
            } else {
                WriteRequest::WRITE
            },
            offset,
            data: data.freeze(),
            ..WriteRequest::default()
        };
        offset += count as u64;
        if sender.send(encode(&request)).await.is_err() || count == 0 {
            return Ok(());
        }
    }
}

async fn drain(mut messages: Messages) -> Result<(), Status> {
    while messages.next::<Empty>().await?.is_some() {}
    Ok(())
}

async fn next_chunk(mut messages: Messages) -> Result<Option<(Bytes, Messages)>, Status> {
    let response: Option<ReadResponse> = messages.next().await?;
    Ok(response.map(|response| (response.data, messages)))
}

impl BlobSource for CacheDirectory {
    fn read(&self, digest: &Digest) -> BoxStream<'static, io::Result<Bytes>> {
        stream::once(self.clone().start_read(digest.to_string()))
            .map_ok(|messages| stream::try_unfold(messages, next_chunk))
            .try_flatten()
            .map_err(|status: Status| io::Error::other(status.message))
            .boxed()
    }
}
