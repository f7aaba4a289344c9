//! The lines that follow the steps of a plan. Some need requests, so they are only completed for a
//! plan that changes something.

use std::{collections::BTreeSet, net::IpAddr};

use futures_util::future::{OptionFuture, join_all};
use shoal_api_types::{client::Client, convert::options};

use super::{anonymous, differences, probe};
use crate::{
    model::{
        desired::Desired, existing::Existing, notes::Notes, options::Options, spec::is_compose,
        step::Plan,
    },
    plan,
    translate::defaults,
};

impl Notes {
    pub async fn lines(
        mut self,
        api: &Client,
        options: &Options,
        plan: &Plan,
        desired: &Desired,
        existing: &Existing,
    ) -> Vec<String> {
        let inspector = self.sees_cluster.then_some(api);
        let dns = options.resolves_hosts.then(|| dns(desired));
        let (dns, volumes, differences) = tokio::join!(
            OptionFuture::from(dns),
            anonymous::notes(inspector, desired, &self.images, existing),
            differences::notes(inspector, plan, desired),
        );
        if desired.services.iter().all(|new| is_compose(&new.spec)) {
            self.standing.extend(volumes);
        } else {
            // Under Swarm's rules, each update may lose their data.
            self.changing.extend(volumes);
        }

        let mut lines = dns.unwrap_or_default();
        for changed in plan::differences::changed(plan) {
            lines.extend(
                self.by_service
                    .remove(&changed.spec.name)
                    .unwrap_or_default(),
            );
        }
        lines.extend(self.protection);
        if !plan::differences::is_routine(plan, &existing.networks) {
            lines.extend(self.carried.into_iter().chain(self.standing));
        }
        lines.extend(self.changing);
        lines.extend(defaults::encryption_note(desired, existing, self.cluster));

        if options.is_verbose && !self.defaults.is_empty() {
            lines.push("Defaults that differ from stack deploy:".to_owned());
            lines.extend(self.defaults.iter().map(|line| format!("  {line}")));
        }
        lines.extend(differences);
        lines
    }
}

/// Returns a plan line with the current addresses of each routed host.
pub(crate) async fn dns(desired: &Desired) -> Vec<String> {
    let specs = desired.services.iter().map(|service| &service.spec);
    let routes = specs.flat_map(|spec| options::routes(&spec.labels).unwrap_or_default());
    let hosts: BTreeSet<String> = routes.map(|route| route.host).collect();
    let hosts = hosts.iter().filter(|host| !host.starts_with('*'));
    let lines = hosts.map(|host| async move {
        match probe::resolve(host).await.as_slice() {
            [] => format!("DNS: {host} does not resolve"),
            addresses => format!("DNS: {host} points to {}", list(addresses)),
        }
    });
    join_all(lines).await
}

fn list(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    texts.join(", ")
}
