//! Decides which swarm the servers belong to, and saves the context that leads to it.

use std::{env, time::Duration};

use shoal_api_types::{
    client::{Client, Endpoint},
    wire::NO_JOIN_TOKEN,
};
use tokio::time::timeout;

use crate::{
    error::{CliError, Result},
    output,
    remote::{Context, DEFAULT, Store, address::SshAddress},
    session::Session,
};

/// A paused Docker Desktop accepts connections and never responds.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Selection {
    store: Store,
    /// Whether the servers join the swarm of the selected daemon. Otherwise, they join their own swarm or create one.
    pub(super) uses_session: bool,
    becomes_current: bool,
    /// The context to save, which may not be stored yet. There is none if `--host` or the local socket selects the swarm.
    context: Option<Context>,
}

fn is_same(a: &SshAddress, b: &SshAddress) -> bool {
    a.host == b.host && a.port == b.port
}

fn is_among(address: &SshAddress, others: &[SshAddress]) -> bool {
    others.iter().any(|other| is_same(other, address))
}

impl Selection {
    /// `name` is the value of `--name`. `servers` is not empty.
    pub(super) async fn of(
        session: &Session,
        name: Option<&str>,
        servers: &[SshAddress],
    ) -> Result<Self> {
        let store = Store::new(&session.config)?;
        let (uses_session, context) = if name.is_some() {
            (false, None)
        } else if session.context == DEFAULT {
            (has_selected_swarm(session).await, None)
        } else {
            // If all of the context's managers are listed, they may be stopped, or reinstalled and empty.
            let context = store.get(&session.context)?;
            let own = context.ssh_addresses();
            let is_listed = !own.is_empty() && own.iter().all(|own| is_among(own, servers));
            (!is_listed, Some(context))
        };
        if uses_session || context.is_some() {
            return Ok(Self {
                store,
                uses_session,
                becomes_current: !uses_session,
                context,
            });
        }
        Self::of_servers(store, name, servers)
    }

    /// Selects the swarm of the selected daemon, so that no new one is ever created.
    pub(super) fn of_session(session: &Session) -> Result<Self> {
        let store = Store::new(&session.config)?;
        let context = (session.context != DEFAULT).then(|| store.get(&session.context));
        Ok(Self {
            uses_session: true,
            becomes_current: false,
            context: context.transpose()?,
            store,
        })
    }

    /// A drill does not become the current context, so that the next deployment reaches production.
    pub(super) fn for_recovery(
        session: &Session,
        name: Option<&str>,
        servers: &[SshAddress],
        is_drill: bool,
    ) -> Result<Self> {
        Ok(Self {
            becomes_current: !is_drill,
            ..Self::of_servers(Store::new(&session.config)?, name, servers)?
        })
    }

    /// Selects the servers' own swarm.
    fn of_servers(store: Store, name: Option<&str>, servers: &[SshAddress]) -> Result<Self> {
        let overlaps = |context: &Context| {
            let own = context.ssh_addresses();
            own.iter().any(|address| is_among(address, servers))
        };
        let first = &servers[0];
        let new = |name: &str| Context::new(name, first.to_string(), Vec::new());
        let context = match name {
            Some(DEFAULT) => return Err(CliError::message("--name: \"default\" is reserved")),
            Some(name) => new(name)?,
            None if first.host == DEFAULT => new("swarm")?,
            None => new(&first.host).or_else(|_| new("swarm"))?,
        };
        let context = match store.load(&context.name)? {
            Some(stored) if !overlaps(&stored) => {
                return Err(CliError::message(format!(
                    "context {0:?} exists and has other servers. Add to its swarm with \"shoal --context {0} node add\", \
                     or create another swarm with --name",
                    stored.name
                )));
            }
            stored => Some(stored.unwrap_or(context)),
        };
        Ok(Self {
            store,
            uses_session: false,
            becomes_current: true,
            context,
        })
    }

    /// Adds the listed `managers` to the context, and removes the listed `workers`. Unless the swarm was already selected, the
    /// context becomes the current one.
    pub(super) fn save(
        self,
        managers: &[SshAddress],
        workers: &[SshAddress],
        is_new_swarm: bool,
    ) -> Result {
        let Some(mut context) = self.context.filter(|own| own.host().starts_with("ssh://")) else {
            return Ok(());
        };
        let mut addresses = context.ssh_addresses();
        addresses.retain(|address| !is_new_swarm && !is_among(address, workers));
        for manager in managers {
            // The user may have changed.
            match addresses.iter_mut().find(|own| is_same(own, manager)) {
                Some(own) => own.clone_from(manager),
                None => addresses.push(manager.clone()),
            }
        }
        let mut addresses = addresses.iter().map(ToString::to_string);
        let Some(host) = addresses.next() else {
            return Ok(());
        };
        context.set_hosts(host, addresses.collect())?;
        self.store.save(&context)?;
        if is_new_swarm {
            self.store.forget_managers(&context.name)?;
            self.store.forget_servers(managers)?;
        }

        if self.becomes_current {
            self.store.set_current(&context.name)?;
            output::line(format!("The current context is {}.", context.name))?;
            for name in [
                "SHOAL_HOST",
                "SHOAL_CONTEXT",
                "DOCKER_HOST",
                "DOCKER_CONTEXT",
            ] {
                if env::var(name).is_ok_and(|value| !value.is_empty() && value != context.name) {
                    output::note(format!(
                        "WARNING: {name} overrides the current context. Unset it"
                    ));
                }
            }
        } else if !self.uses_session {
            output::line(format!(
                "To select this swarm, add --context {} to a command.",
                context.name
            ))?;
        }
        Ok(())
    }
}

/// Whether new servers join the swarm of the selected daemon by default.
pub(crate) async fn has_selected_swarm(session: &Session) -> bool {
    let is_local =
        session.context == DEFAULT && matches!(session.api.endpoint(), Endpoint::Unix(_));
    let accepts = timeout(LOCAL_TIMEOUT, accepts_nodes(&session.api));
    !is_local || accepts.await.unwrap_or(false)
}

/// Whether the local daemon is a Shoal manager that other servers can join. A laptop's Docker or demo swarm is not.
async fn accepts_nodes(api: &Client) -> bool {
    let (Ok(version), Ok(swarm), Ok(info)) =
        (api.version().await, api.swarm().await, api.info().await)
    else {
        return false;
    };
    let address = info.swarm.node_addr.parse::<std::net::IpAddr>();
    version.platform.name == "Shoal"
        && !matches!(swarm.join_tokens.worker.as_str(), "" | NO_JOIN_TOKEN)
        && address.is_ok_and(|address| !address.is_loopback())
}
