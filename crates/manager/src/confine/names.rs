//! Checks that a service's DNS names do not divert the connections of other stacks.

use shoal_raft_store::State;
use shoal_types::{Allow, object::Network, spec::ServiceSpec, template};

use super::rules::{Checked, Confinement, has_prefix};
use crate::allocate::BRIDGE;

const FIELD: &str = "TaskTemplate.Networks";

impl Confinement<'_> {
    pub(super) fn dns_names(self, state: &State, spec: &ServiceSpec) -> Checked {
        let attachments = &spec.task.networks;
        if attachments.is_empty() && spec.task.has_addresses() {
            let default = state.network_named(BRIDGE);
            return default.map_or(Ok(()), |network| self.names_in(state, spec, network));
        }
        for attachment in attachments {
            let Some(network) = state.network(&attachment.network) else {
                continue;
            };
            let mut members = state.services_in(network.id);
            if !self.owns(&network.spec.labels) || members.any(|s| !self.owns(&s.spec.labels)) {
                self.names_in(state, spec, network)?;
            }
        }
        Ok(())
    }

    /// Checks the aliases and the hostname of `spec` in a network that other stacks use.
    fn names_in(self, state: &State, spec: &ServiceSpec, network: &Network) -> Checked {
        let derived = derived_stack(spec, network);
        if let Some(other) = derived.filter(|stack| *stack != self.stack) {
            let action = format_args!("give a service an alias that resolves in the stack {other}");
            let fix = format_args!(
                "add the service's name without {}_ as the last alias",
                self.stack
            );
            return Err(self.refusal(FIELD, action, fix));
        }
        let members = state.services_in(network.id);
        let others: Vec<_> = members.filter(|s| !self.owns(&s.spec.labels)).collect();
        // A service keeps the names that a token gave it, even if another stack starts to use them later.
        let stored = state.service_named(&spec.name);
        let stored = stored.filter(|stored| stored.spec.extensions.confined.is_some());
        let stored = stored.filter(|stored| derived_stack(&stored.spec, network) == derived);
        let kept = stored.map_or_else(Vec::new, |stored| names(&stored.spec, network));
        for name in names(spec, network) {
            // Stacks commonly share the short names of their services, such as `web`. Each stack resolves its own first.
            let is_short = derived
                .is_some_and(|stack| spec.name.eq_ignore_ascii_case(&format!("{stack}_{name}")));
            let is_taken = || {
                others.iter().any(|other| {
                    other.spec.name.eq_ignore_ascii_case(&name)
                        || (!is_short && names(&other.spec, network).contains(&name))
                })
            };
            let mut stacks = self.other_stacks(state);
            let is_foreign =
                !has_prefix(&name, self.stack) && stacks.any(|stack| has_prefix(&name, stack));
            // A name with a dot could be a host on the internet, and an unexpanded template could be any name.
            if name.contains(['.', '{']) || is_foreign || (!kept.contains(&name) && is_taken()) {
                let network = &network.spec.name;
                let action = format!("answer to the name {name} in the shared network {network}");
                self.require(&Allow::Alias(name), FIELD, &action)?;
            }
        }
        Ok(())
    }
}

/// Returns the stack that nodes derive from the service's name and its last matching alias. That stack's tasks prefer the service's
/// names to all others.
fn derived_stack<'a>(spec: &'a ServiceSpec, network: &Network) -> Option<&'a str> {
    let attachment = spec
        .task
        .networks
        .iter()
        .find(|a| a.network == network.id)?;
    let mut aliases = attachment.aliases.iter().rev();
    aliases.find_map(|alias| spec.name.strip_suffix(alias.as_str())?.strip_suffix('_'))
}

/// Returns the aliases and hostnames of `spec` in `network`, in lower case. The hostname is that of the first slot. It stays
/// unexpanded if it has other templates than the service's name and the slot.
fn names(spec: &ServiceSpec, network: &Network) -> Vec<String> {
    let attachments = &spec.task.networks;
    let attachment = attachments.iter().find(|a| a.network == network.id);
    if attachment.is_none() && !(attachments.is_empty() && network.spec.name == BRIDGE) {
        return Vec::new();
    }
    let value = |expression: &str| match expression {
        ".Service.Name" => Ok(spec.name.clone()),
        ".Task.Slot" => Ok("1".to_owned()),
        _ => Err(()),
    };
    let written = &spec.task.container.hostname;
    let expanded = template::fill(written, drop, value);
    let hostnames: Vec<&str> = match &expanded {
        Ok(expanded) => expanded.split_whitespace().collect(),
        Err(()) => vec![written],
    };
    let aliases = attachment.into_iter().flat_map(|a| &a.aliases);
    let all = aliases.map(String::as_str).chain(hostnames);
    all.map(str::to_lowercase).collect()
}
