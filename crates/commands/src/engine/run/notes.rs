//! The lines that follow the steps of a plan. Some need requests, so they are only completed for a
//! plan that changes something.

use futures_util::future::OptionFuture;
use shoal_api_types::client::Client;

use super::{anonymous, differences};
use crate::{
    deploy::{DeployArgs, urls},
    engine::{
        model::{desired::Desired, existing::Existing, notes::Notes, spec::is_compose, step::Plan},
        plan,
        translate::defaults,
    },
};

impl Notes {
    pub(crate) async fn lines(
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

        if args.verbose && !self.defaults.is_empty() {
            lines.push("Defaults that differ from stack deploy:".to_owned());
            lines.extend(self.defaults.iter().map(|line| format!("  {line}")));
        }
        lines.extend(differences);
        lines
    }
}
