//! `shoal project fork --route`: an address for a fork, behind a password.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::{DataKind, Filters},
    wire::{SecretSpec, Service},
};
use shoal_project::{
    model::{spec::routes, stack::Stack},
    run::context::Context,
};
use shoal_types::spec::{Route, STACK_LABEL};

use super::Project;
use crate::error::{CliError, Result};

const USER: &str = "fork";
/// The password is random, so its hash need not be slow.
const COST: u32 = 5;

/// A route of the fork, which stands for one of production.
struct Address {
    /// The key of its service.
    service: String,
    /// The text of its label, without the login.
    text: String,
    host: String,
    url: String,
}

#[derive(Default)]
pub(super) struct Addresses(Vec<Address>);

impl Addresses {
    /// Checks the values of `--route`, before anything is copied.
    pub(super) async fn plan(project: &Project<'_>, wanted: &[String]) -> Result<Self> {
        if wanted.is_empty() {
            return Ok(Self::default());
        }
        let services = project.services().await?;
        let all = services.iter().flat_map(|service| {
            let key = project.short_name(&service.spec.name);
            routes(&service.spec)
                .into_iter()
                .map(move |route| (key, route))
        });
        let planned =
            Self::of(&project.name, &all.collect::<Vec<_>>(), wanted).map_err(CliError::message)?;

        for own in &planned.0 {
            let filters = Filters::default().with("host", &own.host);
            if !project.session.api.routes(&filters).await?.is_empty() {
                return Err(CliError::message(format!(
                    "{} already has a route: give the fork another host",
                    own.host
                )));
            }
        }
        Ok(planned)
    }

    fn of(source: &str, routes: &[(&str, Route)], wanted: &[String]) -> Result<Self, String> {
        let served = routes
            .iter()
            .filter(|(_, route)| route.redirect.is_none() && !route.host.contains('*'));
        let hosts: BTreeSet<_> = served
            .clone()
            .map(|(_, route)| route.host.as_str())
            .collect();
        let first = hosts.first().ok_or_else(|| {
            format!("{source} has no route that --route could stand for: use shoal project forward instead")
        })?;

        let mut all = Vec::new();
        for text in wanted {
            let (address, original) = match text.split_once('=') {
                Some((address, original)) if hosts.contains(original) => (address, original),
                Some((original, address)) if hosts.contains(original) => {
                    return Err(format!(
                        "the fork's host comes first: use --route {address}={original}"
                    ));
                }
                None if hosts.len() == 1 => (text.as_str(), *first),
                _ => {
                    let address = text.split('=').next().unwrap_or_default();
                    return Err(format!(
                        "name the host of {source} that {address} stands for, as in --route {address}={first}. It has {}",
                        Vec::from_iter(hosts.clone()).join(", ")
                    ));
                }
            };
            let new = Route::parse("", &format!("{}:1", address.trim_end_matches('/'))).ok();
            let new = new.filter(|new| {
                new.path.is_empty() && !new.host.contains('*') && !address.contains(',')
            });
            let new = new.ok_or_else(|| {
                format!("invalid --route {address:?}: use a host, such as debug.example.com")
            })?;
            if routes.iter().any(|(_, route)| route.host == new.host) {
                return Err(format!(
                    "{} is a host of {source}: give the fork another one",
                    new.host
                ));
            }

            // Of a canary and its main service, the fork serves only the latter.
            let mut own: Vec<_> = served
                .clone()
                .filter(|(_, route)| route.host == original)
                .collect();
            own.sort_by_key(|(_, route)| (&route.path, std::cmp::Reverse(route.weight)));
            own.dedup_by_key(|(_, route)| route.path.clone());
            all.extend(own.into_iter().map(|(service, route)| Address {
                service: (*service).to_owned(),
                text: stand_in(&new, route),
                host: new.host.clone(),
                url: new.url(),
            }));
        }
        Ok(Self(all))
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &str> {
        let all: BTreeSet<_> = self.0.iter().map(|own| own.url.as_str()).collect();
        all.into_iter()
    }

    /// Gives the `services` of the `fork` their routes. Returns the addresses with the login.
    pub(super) async fn add(
        &self,
        cx: &Context,
        fork: &Stack<'_>,
        services: &[Service],
    ) -> Result<Option<String>> {
        if self.0.is_empty() {
            return Ok(None);
        }

        let password = hex::encode(rand::random::<[u8; 12]>());
        let hash = bcrypt::hash_with_salt(&password, COST, rand::random());
        let hash = hash.map_err(|error| CliError::message(error.to_string()))?;
        let secret = SecretSpec {
            name: fork.scope("fork-login"),
            labels: [(STACK_LABEL.to_owned(), fork.0.to_owned())].into(),
            data: format!("{USER}:{hash}\n").into_bytes(),
            ..SecretSpec::default()
        };
        cx.create_data_object(DataKind::Secret, &secret).await?;

        let keys: BTreeSet<_> = self.0.iter().map(|own| own.service.as_str()).collect();
        for key in keys {
            let found = services.iter().find(|own| own.spec.name == fork.scope(key));
            let found =
                found.ok_or_else(|| CliError::message(format!("it has no service {key}")))?;
            let mut service = cx.edit_service(&found.id).await?;
            let own = self
                .0
                .iter()
                .enumerate()
                .filter(|(_, own)| own.service == key);
            service.spec.labels.extend(own.map(|(index, own)| {
                let text = format!("{},auth={},hide-password", own.text, secret.name);
                (format!("{}.fork-{index}", Route::LABEL), text)
            }));
            cx.update_service(&service).flag("keepImage", true).await?;
        }

        let urls: Vec<_> = self.urls().collect();
        Ok(Some(format!(
            "{} (user {USER}, password {password})",
            urls.join(" and ")
        )))
    }
}

/// Returns the route at the host of `new` that reaches the tasks as `original` does.
fn stand_in(new: &Route, original: &Route) -> String {
    let Route {
        path, port, host, ..
    } = original;
    let mut parts = vec![
        format!("{}{path}:{port}", new.url()),
        format!("stands-for={host}"),
    ];
    let flags = [
        ("strip", original.strip),
        ("h2c", original.h2c),
        ("tls", original.proxy.tls),
    ];
    parts.extend(
        flags
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| name.to_owned()),
    );
    parts.extend(
        original
            .timeout
            .map(|time| format!("timeout={}s", time.as_secs())),
    );
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(routes: &[(&'static str, &str)], wanted: &str) -> Result<Vec<String>, String> {
        let parse =
            |(service, text): &(&'static str, &str)| (*service, Route::parse("", text).unwrap());
        let routes: Vec<_> = routes.iter().map(parse).collect();
        let all = Addresses::of("shop", &routes, &[wanted.to_owned()])?.0;
        Ok(all
            .iter()
            .map(|own| format!("{} {}", own.service, own.text))
            .collect())
    }

    #[test]
    fn an_address_gets_each_path_of_the_host_that_it_stands_for() {
        let routes = [
            ("canary", "shop.test:81,weight=5"),
            ("web", "shop.test:80,weight=95"),
            ("api", "shop.test/api:90,strip"),
            ("web", "www.shop.test,redirect=shop.test"),
        ];
        assert_eq!(
            texts(&routes, "debug.test").unwrap(),
            [
                "web https://debug.test:80,stands-for=shop.test",
                "api https://debug.test/api:90,stands-for=shop.test,strip"
            ]
        );
        for wrong in [
            "www.shop.test",
            "debug.test/a",
            "*.test",
            "a.test:80",
            "a.test=b.test",
            "a:1,h2c",
        ] {
            texts(&routes, wrong).unwrap_err();
        }
    }

    #[test]
    fn one_of_several_hosts_must_be_named() {
        let routes = [("web", "shop.test:80"), ("api", "api.test:90")];
        assert!(
            texts(&routes, "debug.test")
                .unwrap_err()
                .contains("api.test, shop.test")
        );
        assert_eq!(texts(&routes, "debug.test=api.test").unwrap().len(), 1);
        texts(&[], "debug.test").unwrap_err();
    }
}
