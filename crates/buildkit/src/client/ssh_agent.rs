//! Forwards a build's requests to the user's SSH agent (draft-ietf-sshm-ssh-agent). A build can list keys and sign, but cannot
//! modify the agent.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::{Buf, Bytes, BytesMut};
#[cfg(unix)]
use tokio::net::UnixStream as Agent;
#[cfg(windows)]
use tokio::net::windows::named_pipe::{ClientOptions, NamedPipeClient as Agent};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};

use crate::{
    grpc::{Messages, Response, Status, encode, queue, respond_stream},
    messages::BytesMessage,
};

/// The maximum length of a message, as in OpenSSH's agent.
const MESSAGE_MAX: usize = 256 << 10;
/// `SSH_AGENTC_REQUEST_IDENTITIES` and `SSH_AGENTC_SIGN_REQUEST`.
const ALLOWED_REQUESTS: [u8; 2] = [11, 13];
/// An `SSH_AGENT_FAILURE` message.
const FAILURE: [u8; 5] = [0, 0, 0, 1, 5];

/// Serves a `ForwardAgent` call with the agent at `socket`.
pub(super) fn forward(socket: PathBuf, messages: Messages) -> Response {
    let (replies, outgoing) = queue();
    tokio::spawn(async move {
        if let Err(status) = relay(&socket, messages, &replies).await {
            let _ = replies.send(Err(status)).await;
        }
    });
    respond_stream(outgoing)
}

async fn relay(
    socket: &Path,
    mut messages: Messages,
    replies: &mpsc::Sender<Result<Bytes, Status>>,
) -> Result<(), Status> {
    let failed =
        |error: io::Error| Status::unknown(format!("ssh agent {}: {error}", socket.display()));
    #[cfg(unix)]
    let mut agent = Agent::connect(socket).await.map_err(failed)?;
    #[cfg(windows)]
    let mut agent = ClientOptions::new().open(socket).map_err(failed)?;
    let mut buffer = BytesMut::new();
    while let Some(BytesMessage { data }) = messages.next().await? {
        buffer.extend_from_slice(&data);
        while let Some(request) = take_message(&mut buffer).map_err(failed)? {
            let data = match request.get(4) {
                Some(kind) if ALLOWED_REQUESTS.contains(kind) => {
                    exchange(&mut agent, &request).await.map_err(failed)?
                }
                _ => Bytes::from_static(&FAILURE),
            };
            let reply = encode(&BytesMessage { data });
            if replies.send(Ok(reply)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn exchange(agent: &mut Agent, request: &[u8]) -> io::Result<Bytes> {
    agent.write_all(request).await?;
    let mut buffer = BytesMut::new();
    loop {
        if let Some(reply) = take_message(&mut buffer)? {
            return Ok(reply);
        }
        if agent.read_buf(&mut buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Removes the first complete message, including its length prefix, from `buffer`.
fn take_message(buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
    let Some(mut prefix) = buffer.get(..4) else {
        return Ok(None);
    };
    let length = prefix.get_u32() as usize;
    if length > MESSAGE_MAX {
        return Err(io::Error::other("message too long"));
    }
    let is_complete = buffer.len() >= 4 + length;
    Ok(is_complete.then(|| buffer.split_to(4 + length).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_messages_are_taken() {
        let mut buffer = BytesMut::from(&[0, 0, 0, 1, 11, 0, 0, 0, 2, 13][..]);
        assert_eq!(
            take_message(&mut buffer).unwrap().unwrap()[..],
            [0, 0, 0, 1, 11]
        );
        assert_eq!(take_message(&mut buffer).unwrap(), None);
        assert_eq!(buffer.len(), 5);
        assert!(take_message(&mut BytesMut::from(&[255, 0, 0, 0][..])).is_err());
    }
}
