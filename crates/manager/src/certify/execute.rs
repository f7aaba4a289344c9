//! Performs the steps of the plan. This module holds no policy, and a step may be dropped at any await.

use std::sync::Arc;

use shoal_acme::{
    AcmeError, BoxFuture, Client, ErrorKind, ExternalAccount, Https,
    dns::{Edit, Provider, Resolver, TxtRecord, cloudflare, parse_server, rfc2136},
    local,
};
use shoal_transport::clock;
use shoal_types::object::{AcmeAccount, AcmeChallenge, CertificateOrder, Secret, kind};

use super::{
    dns_job,
    served::probe_challenge,
    step::{Job, Outcome, Step},
};
use crate::control::Control;

pub(super) struct Executor<'a> {
    pub(super) control: &'a Control,
    pub(super) https: Https,
    pub(super) job: &'a Job,
}

impl Executor<'_> {
    pub(super) async fn execute(&self) -> Result<Outcome, AcmeError> {
        let Job {
            certificate,
            cluster,
            step,
        } = self.job;
        let (host, settings) = (&certificate.name, &cluster.extensions.router.acme);
        Ok(match step {
            Step::CreateRoot => {
                Outcome::Root(local::create_root(cluster.id.as_str(), clock::now())?)
            }
            Step::IssueLocal(root) => {
                let (certified, validity) = local::issue(root, host, clock::now())?;
                Outcome::Issued(certified, validity)
            }
            Step::Register(None) => {
                let (directory, external) = (settings.directory_url(), self.external_account()?);
                let account = Client::register(&self.https, directory, &settings.email, external);
                Outcome::Account(account.await?)
            }
            Step::Register(Some(account)) => {
                Outcome::Account(self.client(account).set_email(&settings.email).await?)
            }
            Step::Probe => {
                let (token, response) = probe_challenge(certificate);
                Outcome::Probed(shoal_acme::probe(&self.resolver(), host, &token, &response).await)
            }
            Step::Order {
                account, challenge, ..
            } => {
                let issued = certificate.body.issued.as_ref();
                let renewed = issued.filter(|i| i.directory.as_ref() == Some(&account.directory));
                let replaces = renewed.map(|issued| &*issued.certified.chain);
                Outcome::Ordered(
                    self.client(account)
                        .order(host, *challenge, replaces)
                        .await?,
                )
            }
            Step::Complete(account, order) => self.complete(account, order).await?,
            Step::CheckRenewal(account, chain) => {
                Outcome::Window(self.client(account).renewal_window(chain).await?)
            }
        })
    }

    async fn complete(
        &self,
        account: &AcmeAccount,
        order: &CertificateOrder,
    ) -> Result<Outcome, AcmeError> {
        let host = &self.job.certificate.name;
        let value = match &order.challenge {
            Some(AcmeChallenge::Dns { value }) => Some(value),
            _ => None,
        };
        let publish: BoxFuture<'_, Result<(), AcmeError>> = Box::pin(async {
            let Some(value) = value else { return Ok(()) };
            let added = self.edit_dns(Edit::Add, value).await;
            let record = added.map_err(|e| AcmeError::new(ErrorKind::DnsProvider, &e.message))?;
            if !self.resolver().wait_for(&record).await {
                tracing::warn!(
                    host,
                    "failed to find the TXT record on all name servers; validating anyway"
                );
            }
            Ok(())
        });
        let result = self.client(account).complete(host, order, publish).await;
        // An order that is resumed may still need its record, and a failed provider added none.
        let skips_removal = result.as_ref().is_err_and(|error| {
            !matches!(error.kind, ErrorKind::Rejected | ErrorKind::UnknownAccount)
        });
        if let Some(value) = value.filter(|_| !skips_removal)
            && let Err(error) = self.edit_dns(Edit::Remove, value).await
        {
            tracing::warn!(host, %error, "failed to remove the TXT record of a challenge");
        }

        // Another challenge can succeed after the DNS job has failed.
        if result.is_ok()
            && value.is_none()
            && let Err(error) =
                dns_job::remove(self.control, &dns_job::name(&self.job.certificate)).await
        {
            tracing::warn!(host, %error, "failed to remove a failed DNS job");
        }
        result.map(|(certified, validity)| Outcome::Issued(certified, validity))
    }

    /// Adds or removes the TXT record with `value`, and returns the record.
    fn edit_dns<'a>(
        &'a self,
        edit: Edit,
        value: &'a str,
    ) -> BoxFuture<'a, Result<TxtRecord, AcmeError>> {
        Box::pin(async move {
            let provider = self
                .job
                .cluster
                .extensions
                .router
                .acme
                .dns
                .parse::<Provider>();
            let provider =
                provider.map_err(|e| AcmeError::failed_to("read the setting --acme-dns", &e))?;
            let record = TxtRecord {
                name: self
                    .resolver()
                    .challenge_name(&self.job.certificate.name)
                    .await?,
                value: value.to_owned(),
            };
            let secret = provider
                .secret()
                .map(|name| self.secret(name))
                .transpose()?;
            let data = secret.as_ref().map_or(&[][..], |secret| &secret.body.data);
            match provider {
                Provider::Rfc2136 {
                    server,
                    key,
                    algorithm,
                    ..
                } => {
                    let key = rfc2136::Key::new(&key, algorithm, data)?;
                    rfc2136::update(server, &key, edit, &record, clock::now()).await?;
                }
                Provider::Cloudflare { .. } => {
                    cloudflare::update(&self.https, data, edit, &record).await?;
                }
                Provider::Job { image, .. } => {
                    let spec = dns_job::spec(
                        &self.job.certificate,
                        image,
                        secret.as_deref(),
                        edit,
                        &record,
                    );
                    dns_job::run(self.control, spec).await?;
                }
            }
            Ok(record)
        })
    }

    fn external_account(&self) -> Result<Option<ExternalAccount>, AcmeError> {
        let settings = &self.job.cluster.extensions.router.acme;
        if settings.eab_secret.is_empty() {
            return Ok(None);
        }
        let secret = self.secret(&settings.eab_secret)?;
        let external = ExternalAccount::new(&settings.eab_key_id, &secret.body.data);
        let invalid =
            || AcmeError::unavailable(&format!("secret {} is not base64url", secret.name));
        external.map(Some).ok_or_else(invalid)
    }

    fn secret(&self, name: &str) -> Result<Arc<Secret>, AcmeError> {
        let state = self.control.local_state();
        let missing = || AcmeError::unavailable(&format!("secret {name} not found"));
        state
            .get_by_name::<kind::Secret>(name)
            .cloned()
            .ok_or_else(missing)
    }

    fn client(&self, account: &AcmeAccount) -> Client {
        Client {
            https: self.https.clone(),
            account: account.clone(),
        }
    }

    fn resolver(&self) -> Resolver {
        Resolver(parse_server(
            &self.job.cluster.extensions.router.acme.resolver,
        ))
    }
}
