//! Finds a manager of a cluster among its configured and remembered SSH addresses.

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::future::BoxFuture;
use shoal_api_types::wire::{LocalNodeState, SwarmInfo};
use shoal_project::text::shell::quote;

use super::{
    address::SshAddress,
    dialer::{Selected, identify},
    managers::{Known, Login, logins_of, managers_of},
    race::Race,
    ssh::Ssh,
};
use crate::{
    error::{CliError, Result},
    output,
};

const MAX_ATTEMPTS: usize = 64;

static USES_FALLBACK: AtomicBool = AtomicBool::new(false);

/// Returns whether this command has connected to a fallback instead of its context's host.
pub(crate) fn uses_fallback() -> bool {
    USES_FALLBACK.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(super) struct Search {
    pub(super) fallbacks: Vec<SshAddress>,
    /// The file of [`Known`].
    pub(super) file: PathBuf,
    /// The command also works without a manager.
    pub(super) accepts_any: bool,
}

impl Search {
    pub(super) async fn run(&self, host: &Ssh) -> Result<Selected> {
        let known = Known::load(&self.file);
        let configured = [
            std::slice::from_ref(host.address()),
            self.fallbacks.as_slice(),
        ]
        .concat();
        // Otherwise the context may be meant for a worker, or for a server without a swarm.
        let expects_manager = !known.cluster.is_empty() || !self.fallbacks.is_empty();

        let mut queue = VecDeque::from(known.logins(&configured));
        let (mut tried, mut errors, mut found) = (Vec::new(), Vec::new(), None);
        let (mut reported, mut foreign) = (Vec::new(), None);
        let mut race = Race::new(
            |address| attempt(host, address, false),
            |answer| answer.as_ref().is_ok_and(|(_, swarm)| known.accepts(swarm)),
        );
        // If the preferred server failed last time, it gets no head start.
        let first = queue.front().map(|login| login.address.clone());
        if let Some((first, last)) = first.zip(known.last.parse().ok()).filter(|(a, b)| a != b) {
            race.start(&first);
            race.start(&last);
        }

        while let Some(login) = queue.pop_front() {
            let address = login.address.clone();
            if tried.contains(&address) || tried.len() == MAX_ATTEMPTS {
                continue;
            }
            tried.push(address.clone());

            let others = queue.iter().map(|other| other.address.clone());
            let others: Vec<_> = others.take(MAX_ATTEMPTS).collect();
            let (selected, swarm) = match take_turn(&mut race, host, &login, &others).await {
                Ok(answer) => answer,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };

            // A private address may lead to another machine in the client's network.
            let is_configured = configured.contains(&address);
            let is_verified =
                is_configured || !known.cluster.is_empty() || reported.contains(&swarm.node_id);
            if !expects_manager || (is_verified && known.accepts(&swarm)) {
                if let Some(foreign) = foreign.filter(|_| !is_configured) {
                    return Err(self.ambiguity(&foreign, &address));
                }
                found = Some((selected, swarm));
                break;
            }

            errors.push(CliError::message(format!("{address} {}", describe(&swarm))));
            if is_configured && swarm.control_available {
                foreign = Some(address.clone());
            } else if is_configured {
                queue.extend(managers_of(&swarm).flat_map(|own| logins_of(own, &address)));
                reported.extend(managers_of(&swarm).map(|own| own.node_id.clone()));
            }
            // The cluster may have been created again on the server that answered last.
            let is_last_resort = if swarm.control_available {
                known.last == address.to_string()
            } else {
                self.accepts_any || swarm.local_node_state == LocalNodeState::Locked
            };
            if is_configured && is_last_resort && found.is_none() {
                found = Some((selected, swarm));
            }
        }

        let Some((selected, swarm)) = found else {
            errors.extend(expects_manager.then(|| self.advice(&known)));
            return Err(CliError::Several(errors));
        };
        report(host.address(), selected.ssh.address(), errors);
        self.remember(&known, selected.ssh.address(), &swarm);
        Ok(selected)
    }

    fn remember(&self, known: &Known, address: &SshAddress, swarm: &SwarmInfo) {
        let mut updated = known.clone();
        updated.learn(address, swarm);
        if updated != *known {
            // A read-only configuration must not fail the command.
            let _ = updated.save(&self.file);
        }
    }

    /// Only the user knows whether a configured address stands for its server or its former cluster.
    fn ambiguity(&self, foreign: &SshAddress, learned: &SshAddress) -> CliError {
        CliError::message(format!(
            "{foreign} now belongs to another cluster, and its former cluster is at {learned}. For the former one, \
             put that address into the context or x-environments. For the new one, delete {}",
            quote(&self.file.to_string_lossy())
        ))
    }

    fn advice(&self, known: &Known) -> CliError {
        let mut text = "No manager of the cluster has answered. If its servers were replaced, name a new one in \
            x-environments, or with: shoal context update CONTEXT --docker host=ssh://USER@HOST".to_owned();
        if !known.cluster.is_empty() {
            let file = quote(&self.file.to_string_lossy());
            text.push_str(&format!("\nIf the cluster no longer exists, delete {file}"));
        }
        CliError::message(text)
    }
}

type Answer = Result<(Selected, SwarmInfo)>;

fn attempt(host: &Ssh, address: &SshAddress, may_prompt: bool) -> BoxFuture<'static, Answer> {
    let mut ssh = host.for_address(address.clone());
    ssh.is_interactive &= may_prompt;
    Box::pin(identify(Arc::new(ssh)))
}

async fn take_turn(
    race: &mut Race<'_, SshAddress, Answer>,
    host: &Ssh,
    login: &Login,
    others: &[SshAddress],
) -> Answer {
    let address = &login.address;
    let may_prompt = host.is_interactive && !login.is_guess && Ssh::can_prompt();
    let silent = || {
        let message = format!("failed to connect to {address}: it has not answered in time");
        Err(CliError::message(message))
    };

    if !may_prompt || race.has_started(address) {
        match race.answer(address, None, others).await {
            Some(Err(error)) if may_prompt && Ssh::needs_prompt(&error) => {}
            answer => return answer.unwrap_or_else(silent),
        }
    }
    let prompting = Some(attempt(host, address, true));
    race.answer(address, prompting, others)
        .await
        .unwrap_or_else(silent)
}

fn describe(swarm: &SwarmInfo) -> &'static str {
    match swarm.local_node_state {
        _ if swarm.control_available => "is a manager of another cluster than before",
        LocalNodeState::Locked => "is locked",
        LocalNodeState::Inactive => "is not part of a swarm",
        _ => "is not a manager",
    }
}

fn report(host: &SshAddress, used: &SshAddress, mut errors: Vec<CliError>) {
    if used != host {
        USES_FALLBACK.store(true, Ordering::Relaxed);
        if errors.is_empty() {
            errors.push(CliError::message(format!("{host} is no longer a manager")));
        }
        errors.push(CliError::message(format!("Using {used} instead")));
    }
    if !errors.is_empty() {
        output::note(format!("WARNING: {}", CliError::Several(errors)));
    }
}
