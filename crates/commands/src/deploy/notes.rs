//! The lines that follow the steps of a plan. Some need requests, so they are only completed for a
//! plan that changes something.

use std::collections::BTreeMap;

use futures_util::future::OptionFuture;
use shoal_api_types::client::Client;

use super::{DeployArgs, anonymous, defaults, differences, urls};
use crate::stack::{
    desired::Desired,
    plan::{Existing, is_compose},
    step::Plan,
};

#[derive(Default)]
pub(super) struct Notes {
    /// Lines about the volumes whose data was carried over from another name.
    pub(super) carried: Vec<String>,
    /// Lines for any plan that changes something.
    pub(super) changing: Vec<String>,
    /// Lines that the plan of a routine release omits.
    pub(super) standing: Vec<String>,
    /// Lines for a plan that creates or changes a service, by the name of that service.
    pub(super) by_service: BTreeMap<String, Vec<String>>,
    /// Lines about protected volumes.
    pub(super) protection: Vec<String>,
    /// The defaults that differ from `stack deploy`.
    pub(super) defaults: Vec<String>,
    /// The image of each desired service before it was pinned, by the name of that service.
    pub(super) images: BTreeMap<String, String>,
    pub(super) cluster: defaults::Cluster,
    /// See [`Survey::sees_cluster`](super::survey::Survey::sees_cluster).
    pub(super) sees_cluster: bool,
}

impl Notes {
    pub(super) async fn lines(
        mut self,
        api: &Client,
        args: &DeployArgs,
        plan: &Plan,
        desired: &Desired,
        existing: &Existing,
    ) -> Vec<String> {
        let inspector = self.sees_cluster.then_some(api);
        let dns = (!args.no_check).then(|| urls::dns(desired));
        let (dns, volumes, differences) = tokio::join!(
            OptionFuture::from(dns),
            anonymous::notes(inspector, desired, &self.images, existing, self.cluster),
            differences::notes(inspector, plan, desired),
        );
        if desired.services.iter().all(|new| is_compose(&new.spec)) {
            self.standing.extend(volumes);
        } else {
            // Under Swarm's rules, each update may lose their data.
            self.changing.extend(volumes);
        }

        let mut lines = dns.unwrap_or_default();
        for changed in differences::changed(plan) {
            lines.extend(
                self.by_service
                    .remove(&changed.spec.name)
                    .unwrap_or_default(),
            );
        }
        lines.extend(self.protection);
        if !differences::is_routine(plan, &existing.networks) {
            lines.extend(self.carried.into_iter().chain(self.standing));
        }
        lines.extend(self.changing);
        lines.extend(defaults::encryption_note(desired, existing, self.cluster));

        if args.verbose && !self.defaults.is_empty() {
            lines.push("Defaults that differ from stack deploy:".to_owned());
            lines.extend(self.defaults.iter().map(|line| format!("  {line}")));
        }
        lines.extend(differences);
        lines
    }
}
