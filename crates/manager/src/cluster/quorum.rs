//! Detects the loss of the quorum.
//!
//! A manager without a leader probes the others periodically, so that requests fail at once instead of waiting for an
//! election that cannot succeed. The quorum counts as lost once a majority has been unreachable for longer than an
//! election or a daemon restart takes.
//!
//! Probes are infrequent and only check for an open port, because an election on a busy machine needs the CPU.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::join_all;
use shoal_raft_store::{Leadership, Member, State};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    address::MemberAddress,
    no_quorum::{Missing, NoQuorum},
    port::Port,
};

/// A leader sends ten heartbeats a second. After this long without one, this manager counts as
/// having no leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// An election that lasts longer than this is unusually slow.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a follower checks that it still hears from the leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The quorum is lost once a majority has been unreachable for this long.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before each round of probes while there is no leader.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps `port.quorum` up to date until `stop`.
pub(crate) async fn watch(port: Arc<Port>, stop: CancellationToken) {
    // Cancel-safe: each round checks everything again.
    stop.run_until_cancelled(monitor(&port)).await;
}

async fn monitor(port: &Port) {
    let mut leadership = port.store.leadership();
    let (mut leaderless_since, mut lost_since) = (None, None);
    loop {
        let now = *leadership.borrow_and_update();
        let pause = if has_leader(port, now).await {
            (leaderless_since, lost_since) = (None, None);
            port.quorum.send_if_modified(|lost| lost.take().is_some());
            // A leader that loses its majority steps down, so it need not poll.
            (!now.is_leader()).then_some(CHECK_INTERVAL)
        } else if leaderless_since.get_or_insert_with(Instant::now).elapsed() < ELECTION_TIMEOUT {
            Some(PROBE_INTERVAL)
        } else {
            // A leader may be elected meanwhile.
            let lost = tokio::select! {
                lost = probe_all(port) => lost,
                changed = leadership.changed() => match changed {
                    Ok(()) => continue,
                    Err(_closed) => return,
                },
            };
            let since = lost
                .as_ref()
                .map(|_| lost_since.unwrap_or_else(Instant::now));
            lost_since = since;
            let lost = lost.filter(|_| since.is_some_and(|since| since.elapsed() >= LOSS_TIMEOUT));
            publish(port, lost);
            Some(PROBE_INTERVAL)
        };
        // Both arms are cancel-safe.
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

/// Returns whether this manager is the leader or has recently heard from it.
pub(crate) async fn has_leader(port: &Port, leadership: Leadership) -> bool {
    match leadership {
        Leadership::Leader { .. } => true,
        Leadership::Follower { leader: None } => false,
        Leadership::Follower { leader: Some(_) } => {
            let silence = port.store.leader_silence().await;
            silence.is_some_and(|silence| silence < LEADER_TIMEOUT)
        }
    }
}

fn publish(port: &Port, lost: Option<NoQuorum>) {
    port.quorum.send_if_modified(|shown| {
        if shown.as_deref() == lost.as_ref() {
            return false;
        }
        match &lost {
            Some(lost) if shown.is_none() => tracing::warn!("{lost}"),
            None => {
                tracing::info!("quorum restored: enough managers are reachable to elect a leader");
            }
            Some(_) => {}
        }
        *shown = lost.map(Arc::new);
        true
    });
}

/// Probes all other voters. Returns the unreachable ones if the rest are not a majority.
async fn probe_all(port: &Port) -> Option<NoQuorum> {
    // In local mode there are no others.
    port.tls.as_ref()?;
    let mut voters = port.store.members();
    voters.retain(|member| member.voter);
    let others = voters.iter().filter(|member| member.id != port.store.id());
    let answers = join_all(others.map(probe)).await;
    let missing: Vec<(MemberAddress, String)> = answers.into_iter().flatten().collect();
    check_quorum(voters.len(), missing, &port.store.state())
}

/// Returns `None` if the member's port accepts a connection, and otherwise the reason for the failure.
async fn probe(member: &Member) -> Option<(MemberAddress, String)> {
    // A member without a known address was never reachable by others.
    let address = MemberAddress::parse(&member.addr)?;
    let why = match timeout(PROBE_TIMEOUT, TcpStream::connect(&address.addr)).await {
        Ok(Ok(_stream)) => return None,
        Ok(Err(error)) => reason(&error),
        Err(_elapsed) => "no answer".to_owned(),
    };
    Some((address, why))
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
            "no route to host".to_owned()
        }
        io::ErrorKind::TimedOut => "no answer".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the loss of the quorum if too few managers are reachable.
fn check_quorum(
    managers: usize,
    missing: Vec<(MemberAddress, String)>,
    state: &State,
) -> Option<NoQuorum> {
    // A node that is about to become a manager has no group yet.
    if managers == 0 || managers - missing.len() > managers / 2 {
        return None;
    }
    let missing = missing
        .into_iter()
        .map(|(MemberAddress { node, addr }, why)| {
            let known = state
                .node(&node)
                .map(|node| node.description.hostname.clone());
            Missing {
                node,
                hostname: known.unwrap_or_else(|| node.to_string()),
                addr,
                why,
            }
        });
    Some(NoQuorum {
        managers,
        missing: missing.collect(),
    })
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{Timestamp, Version};

    use super::*;
    use crate::testing;

    fn missing(numbers: &[u32]) -> Vec<(MemberAddress, String)> {
        let one = |n: &u32| {
            let address = MemberAddress {
                node: testing::node_id(*n),
                addr: format!("192.0.2.{n}:2377"),
            };
            (address, "no answer".to_owned())
        };
        numbers.iter().map(one).collect()
    }

    #[test]
    fn a_majority_is_lost_when_half_of_the_managers_or_more_do_not_answer() {
        let lost = |managers, numbers: &[u32]| {
            check_quorum(managers, missing(numbers), &State::default())
                .map(|lost| lost.missing.len())
        };
        assert_eq!(lost(3, &[2]), None);
        assert_eq!(lost(3, &[2, 3]), Some(2));
        assert_eq!(lost(2, &[2]), Some(1));
        assert_eq!(lost(5, &[2, 3]), None);
        assert_eq!(lost(4, &[2, 3]), Some(2));
        assert_eq!(lost(0, &[]), None, "it has no group yet");
    }

    #[test]
    fn the_loss_names_who_does_not_answer_and_the_way_out() {
        let mut node = testing::node(2);
        "db-2".clone_into(&mut node.description.hostname);
        let command = Command {
            at: Timestamp::EPOCH,
            changes: vec![Change::CreateNode(Box::new(node))],
        };
        let mut state = State::default();
        state.apply(Version(1), &command).unwrap();
        let lost = check_quorum(3, missing(&[2, 3]), &state)
            .unwrap()
            .to_string();
        let begins = "The swarm does not have a leader: 2 of its 3 managers do not answer (db-2 at 192.0.2.2:2377: no answer; ";
        assert!(lost.starts_with(begins), "{lost}");
        assert!(lost.contains("until one of them is back"), "{lost}");
        assert!(lost.ends_with("in docs/recover.md"), "{lost}");
    }
}
