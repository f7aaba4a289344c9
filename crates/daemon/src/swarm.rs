//! Converts certificates, tokens, networks and remote task logs for the API.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::stream;
use shoal_engine::{LogRecord, runtime::Stream as OutputStream};
use shoal_engine_api::swarm::{LogRecords, Result, SwarmError, Tokens};
use shoal_manager::{LogsError, Manager};
use shoal_transport::{ca, session, token::JoinToken};
use shoal_types::{
    NodeId, TaskId,
    object::{Cluster, Trust},
    wire::{LogFrame, LogOptions},
};

/// The line length of PEM (RFC 7468).
const PEM_LINE: usize = 64;

/// Encodes a DER certificate as PEM.
pub(crate) fn pem(der: &[u8]) -> String {
    if der.is_empty() {
        return String::new();
    }
    let encoded = STANDARD.encode(der);
    let lines = encoded.as_bytes().chunks(PEM_LINE);
    let mut text = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in lines {
        text.push_str(&String::from_utf8_lossy(line));
        text.push('\n');
    }
    text.push_str("-----END CERTIFICATE-----\n");
    text
}

/// Returns both roots of a root rotation in PEM, by fingerprint.
pub(crate) fn rotating_roots(cluster: &Cluster) -> BTreeMap<String, String> {
    let rotation = cluster.extensions.root_rotation.iter();
    rotation
        .flat_map(|phase| [&cluster.trust.root_certificate[..], phase.other_root()])
        .map(|root| (ca::fingerprint(root), pem(root)))
        .collect()
}

/// Returns the swarm's join tokens.
pub(crate) fn tokens(trust: &Trust) -> Tokens {
    let digest = ca::digest(&trust.root_certificate);
    let token = |secret| JoinToken { digest, secret }.to_string();
    Tokens {
        worker: token(trust.worker_secret),
        manager: token(trust.manager_secret),
    }
}

/// Streams the logs of a task on another node.
pub(crate) async fn task_logs(
    manager: &Manager,
    here: NodeId,
    task: TaskId,
    options: LogOptions,
) -> Result<LogRecords> {
    let nothing = || Ok(Box::pin(stream::empty()) as LogRecords);
    let state = manager.control().local_state();
    // A task on this node reaches this point only if it has no logs.
    if state
        .task(&task)
        .is_some_and(|task| task.node == Some(here))
    {
        return nothing();
    }
    let stream = match manager.task_logs(&task, options).await {
        Ok(stream) => stream,
        Err(LogsError::NotPlaced { .. }) => return nothing(),
        Err(error @ LogsError::NoTask { .. }) => {
            return Err(SwarmError::Missing(error.to_string()));
        }
        Err(error @ LogsError::Silent { .. }) => {
            return Err(SwarmError::Unavailable(error.to_string()));
        }
    };
    let (to_agent, from_agent) = session::open::<LogFrame, LogFrame, _>(stream);
    // Keep the sending half open, because the agent stops streaming when that half closes.
    let halves = Some((to_agent, from_agent));
    Ok(Box::pin(stream::unfold(halves, move |halves| async move {
        let (to_agent, mut from_agent) = halves?;
        let record = match from_agent.receive().await {
            Ok(None) => return None,
            Ok(Some(LogFrame::Record { at, stderr, bytes })) => Ok(LogRecord {
                at,
                stream: if stderr {
                    OutputStream::Stderr
                } else {
                    OutputStream::Stdout
                },
                bytes: Bytes::from(bytes),
            }),
            Ok(Some(LogFrame::Failed { reason })) => Err(SwarmError::Unavailable(format!(
                "failed to read the rest of the logs of task {task}: {reason}"
            ))),
            Err(error) => Err(SwarmError::Failed {
                what: format!("read the output of task {task} from its node"),
                source: Box::new(error),
            }),
        };
        let next = record.is_ok().then_some((to_agent, from_agent));
        Some((record, next))
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_written_as_openssl_writes_them() {
        let text = pem(&[7; 60]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "-----BEGIN CERTIFICATE-----");
        assert_eq!((lines[1].len(), lines[2].len()), (64, 16));
        assert_eq!(lines[3], "-----END CERTIFICATE-----");
        assert_eq!(pem(&[]), "");
    }
}
