//! One request and one response on a dedicated stream.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use tokio::{io::AsyncWriteExt, time};

use crate::{
    session::{ReceiveError, SendError},
    stream::{self, Stream},
};

/// The size limit of a request or response. Requests may come from unauthenticated nodes.
const MESSAGE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("failed to send the request")]
    Send(#[source] SendError),
    #[error("failed to receive the response")]
    Receive(#[source] ReceiveError),
    #[error("the peer closed the connection without a response")]
    Closed,
    #[error("no answer within {} s", .0.as_secs_f32())]
    Timeout(Duration),
}

/// Sends `question` and returns the response, all within `limit`.
pub async fn ask<Q: Serialize, A: DeserializeOwned>(
    mut stream: Stream,
    question: &Q,
    limit: Duration,
) -> Result<A, AskError> {
    let exchange = async {
        let sent = stream::write_frame(&mut stream, question).await;
        sent.map_err(AskError::Send)?;
        let answer = stream::read_frame(&mut stream, MESSAGE_BYTES).await;
        answer.map_err(AskError::Receive)?.ok_or(AskError::Closed)
    };
    let answer = time::timeout(limit, exchange).await;
    answer.map_err(|_elapsed| AskError::Timeout(limit))?
}

#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    #[error("failed to receive the request")]
    Receive(#[source] ReceiveError),
    #[error("the peer closed the connection without a request")]
    Closed,
    #[error("failed to send the response")]
    Send(#[source] SendError),
    #[error("the peer was silent for {} s", .0.as_secs_f32())]
    Timeout(Duration),
}

/// Serves an [`ask`]: reads the request and sends the result of `respond`. `limit` applies to reading and to sending,
/// but not to `respond`.
pub async fn answer<Q: DeserializeOwned, A: Serialize>(
    mut stream: Stream,
    limit: Duration,
    respond: impl AsyncFnOnce(Q) -> A,
) -> Result<(), AnswerError> {
    let question = time::timeout(limit, stream::read_frame(&mut stream, MESSAGE_BYTES)).await;
    let question = question
        .map_err(|_elapsed| AnswerError::Timeout(limit))?
        .map_err(AnswerError::Receive)?
        .ok_or(AnswerError::Closed)?;
    let answer = respond(question).await;
    let sending = async {
        stream::write_frame(&mut stream, &answer).await?;
        stream.shutdown().await.map_err(SendError::Io)
    };
    let sent = time::timeout(limit, sending).await;
    sent.map_err(|_elapsed| AnswerError::Timeout(limit))?
        .map_err(AnswerError::Send)
}
