//! DigitalOcean. A label is the tag `KEY:VALUE`.
//!
//! Names are not unique, and a new droplet is missing from lists for some seconds. A tag without resources therefore announces
//! each creation, so that a repeated one waits for the droplet instead of creating a second.

use std::{net::IpAddr, time::Duration};

use async_trait::async_trait;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::{
    catalog::{self, Offer},
    firewall::{PUBLIC_PORTS, names},
    rest::{Api, Dialect, field},
};
use crate::{
    driver::{Driver, Patience},
    error::{MachineError, Result, found},
    model::{Hardware, Labels, Machine, Order, Quote, Status, label},
    program::printable,
};

pub(super) const NAME: &str = "digitalocean";
pub(super) const TOKEN: &str = "DIGITALOCEAN_TOKEN";
const DIALECT: Dialect = Dialect {
    title: "DigitalOcean",
    token: TOKEN,
    endpoint: ("DIGITALOCEAN_API_URL", "https://api.digitalocean.com"),
    page_size: 200,
    next_page: "/links/pages/next",
    error,
};
const DEFAULTS: (&str, &str) = ("fra1", "debian-13-x64");
const ACTION_TIMEOUT: Duration = Duration::from_mins(10);
/// An announced droplet that is not listed after this time was never created.
const LIST_DELAY: Duration = Duration::from_secs(30);

fn error(status: StatusCode, body: &Value) -> MachineError {
    let message = body["message"]
        .as_str()
        .map_or_else(|| status.to_string(), printable);
    let text = |advice: &str| format!("DigitalOcean: {}{advice}", message.trim_end_matches('.'));
    match status.as_u16() {
        401 | 403 => MachineError::Refused(text(
            ". Set DIGITALOCEAN_TOKEN to a token with all scopes for droplet, firewall, ssh_key and tag, and those that they require",
        )),
        404 => MachineError::Missing(text("")),
        429 => MachineError::Retry(text("")),
        500.. => MachineError::Unknown(text("")),
        // The API has one code for a quota, a sold-out size and any invalid value.
        422 => MachineError::Refused(text(
            ". If that is the account's limit, ask DigitalOcean to raise it. If the size is not available, choose another --type or --location",
        )),
        _ => MachineError::Refused(text("")),
    }
}

#[derive(Deserialize)]
struct Droplet {
    id: u64,
    name: String,
    status: String,
    networks: Value,
    size: Size,
    region: Value,
    image: Value,
    tags: Vec<String>,
}

#[derive(Deserialize)]
struct Size {
    slug: String,
    memory: u32,
    vcpus: u32,
    disk: u64,
    price_monthly: f64,
    regions: Vec<String>,
    available: bool,
}

#[derive(Deserialize)]
struct Firewall {
    id: String,
    name: String,
    tags: Vec<String>,
}

#[derive(Deserialize)]
struct SshKey {
    id: u64,
    public_key: String,
}

fn price(amount: f64) -> String {
    format!("{amount:.2} USD a month")
}

fn tags(labels: &Labels) -> Vec<String> {
    labels
        .iter()
        .map(|(key, value)| format!("{key}:{value}"))
        .collect()
}

fn announcement(name: &str) -> String {
    format!("shoal-creating:{name}")
}

impl From<Droplet> for Machine {
    fn from(droplet: Droplet) -> Self {
        let addresses = |kind: &'static str| {
            let all = droplet.networks["v4"].as_array().into_iter().flatten();
            all.filter(move |own| own["type"] == kind)
                .filter_map(|own| own["ip_address"].as_str()?.parse::<IpAddr>().ok())
        };
        let labels = droplet
            .tags
            .iter()
            .filter(|tag| tag.starts_with(label::PREFIX));
        let labels = labels.filter_map(|tag| tag.split_once(':'));
        let slug = |object: &Value| object["slug"].as_str().unwrap_or_default().to_owned();
        Self {
            id: droplet.id.to_string(),
            status: match droplet.status.as_str() {
                "active" => Status::Running,
                "off" => Status::Off,
                _ => Status::Changing,
            },
            addresses: addresses("public").chain(addresses("private")).collect(),
            price: price(droplet.size.price_monthly),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            hardware: Hardware {
                location: slug(&droplet.region),
                image: slug(&droplet.image),
                kind: droplet.size.slug,
            },
            name: droplet.name,
        }
    }
}

pub(super) struct DigitalOcean {
    api: Api,
    /// Droplets are created concurrently, but the key must be uploaded once.
    login_key: OnceCell<u64>,
}

impl DigitalOcean {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            api: Api::new(&DIALECT)?,
            login_key: OnceCell::new(),
        })
    }

    async fn add_tag(&self, tag: &str) -> Result {
        self.api
            .send(Method::POST, "/v2/tags", json!({"name": tag}))
            .await
            .map(drop)
    }

    async fn has_tag(&self, tag: &str) -> Result<bool> {
        Ok(found(self.api.get(&format!("/v2/tags/{tag}")).await)?.is_some())
    }

    async fn remove(&self, path: &str) -> Result {
        found(self.api.send(Method::DELETE, path, Value::Null).await).map(drop)
    }

    async fn appears(&self, name: &str, timeout: Duration) -> Result<bool> {
        let mut patience = Patience::new(timeout);
        while self.list().await?.iter().all(|own| own.name != name) {
            if !patience.pause().await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn await_action(&self, id: u64, purpose: &str) -> Result {
        let mut patience = Patience::new(ACTION_TIMEOUT);
        loop {
            // Like its droplet, an action may be missing at first.
            let body = found(self.api.get(&format!("/v2/actions/{id}")).await)?.unwrap_or_default();
            match body["action"]["status"].as_str() {
                Some("completed") => return Ok(()),
                Some("errored") => {
                    return Err(MachineError::Failed(format!(
                        "DigitalOcean has failed to {purpose} (action {id})"
                    )));
                }
                _ if patience.pause().await => {}
                _ => {
                    return Err(MachineError::Unknown(format!(
                        "DigitalOcean has not finished the action {id}"
                    )));
                }
            }
        }
    }

    /// A firewall has no labels, so the tag of its droplets identifies it.
    async fn firewalls(&self, cluster: &str) -> Result<Vec<Firewall>> {
        let mut all: Vec<Firewall> = self.api.list("/v2/firewalls", "firewalls").await?;
        all.retain(|own| {
            names(cluster).contains(&own.name)
                && own.tags.contains(&format!("{}:{cluster}", label::CLUSTER))
        });
        Ok(all)
    }

    /// Without a key of its own, DigitalOcean gives root an expired password, which blocks all logins with a command.
    async fn upload_key(&self, order: &Order) -> Result<u64> {
        let keys: Vec<SshKey> = self.api.list("/v2/account/keys", "ssh_keys").await?;
        if let Some(key) = keys
            .iter()
            .find(|own| own.public_key.starts_with(&order.login_key))
        {
            return Ok(key.id);
        }
        let key =
            json!({"name": format!("shoal-{}", order.cluster), "public_key": order.login_key});
        field(
            &self.api.send(Method::POST, "/v2/account/keys", key).await?,
            "/ssh_key/id",
        )
    }

    async fn create_droplet(&self, order: &Order, user_data: &str, key: u64) -> Result {
        let droplet = json!({
            "name": order.name,
            "size": order.hardware.kind,
            "region": order.hardware.location,
            "image": order.hardware.image,
            "tags": tags(&order.labels),
            "ssh_keys": [key],
            "user_data": user_data,
        });
        let response = self.api.send(Method::POST, "/v2/droplets", droplet).await?;
        let result = match field(&response, "/links/actions/0/id") {
            Ok(id) => {
                self.await_action(id, &format!("create {}", order.name))
                    .await
            }
            Err(error) => Err(error),
        };

        // The droplet exists now, so no error may claim that nothing has changed.
        let timeout = if result.is_ok() {
            ACTION_TIMEOUT
        } else {
            LIST_DELAY
        };
        match (self.appears(&order.name, timeout).await, result) {
            (Ok(true), Ok(())) => Ok(()),
            (_, Err(error @ MachineError::Failed(_))) => Err(error),
            (Err(error), _) | (_, Err(error)) => Err(MachineError::Unknown(error.to_string())),
            (Ok(false), Ok(())) => Err(MachineError::Failed(format!(
                "DigitalOcean has created {}, but does not list it",
                order.name
            ))),
        }
    }
}

#[async_trait(?Send)]
impl Driver for DigitalOcean {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn list(&self) -> Result<Vec<Machine>> {
        let mut machines = Vec::new();
        for droplet in self.api.list::<Droplet>("/v2/droplets", "droplets").await? {
            let is_new = droplet.status == "new";
            let machine = Machine::from(droplet);
            // The tags are applied after the creation. Until then, the droplet would look like someone else's.
            if !(is_new
                && machine.cluster().is_none()
                && self.has_tag(&announcement(&machine.name)).await?)
            {
                machines.push(machine);
            }
        }
        Ok(machines)
    }

    async fn get(&self, id: &str) -> Result<Option<Machine>> {
        let body = found(self.api.get(&format!("/v2/droplets/{id}")).await)?;
        body.map(|body| field::<Droplet>(&body, "/droplet").map(Machine::from))
            .transpose()
    }

    async fn quote(&self, wish: &Hardware) -> Result<Quote> {
        let sizes: Vec<Size> = self.api.list("/v2/sizes", "sizes").await?;
        let offers = sizes.iter().filter(|size| size.available).flat_map(|size| {
            size.regions.iter().map(|region| Offer {
                kind: size.slug.clone(),
                location: region.clone(),
                cores: size.vcpus,
                memory_gb: f64::from(size.memory) / 1024.0,
                disk_gb: size.disk,
                monthly: size.price_monthly,
                is_ordinary: true,
            })
        });
        catalog::choose(offers.collect(), wish, DEFAULTS, |amount| {
            price(amount) + ", plus tax"
        })
    }

    async fn admit(&self, cluster: &str, nodes: &[IpAddr]) -> Result {
        const ALL_PORTS: &str = "0";
        let rule = |protocol: &str, ports: &str, side: &str, addresses: &Value| json!({"protocol": protocol, "ports": ports, side: {"addresses": addresses}});
        let (anyone, peers) = (json!(["0.0.0.0/0", "::/0"]), json!(nodes));
        let mut public = vec![rule("icmp", ALL_PORTS, "sources", &anyone)];
        public.extend(PUBLIC_PORTS.map(|port| rule("tcp", port, "sources", &anyone)));
        let internal = ["tcp", "udp"].into_iter().filter(|_| !nodes.is_empty());
        let internal = internal.map(|protocol| rule(protocol, ALL_PORTS, "sources", &peers));
        // A firewall must have a rule, and blocks whatever no rule admits, in both directions.
        let outbound = ["icmp", "tcp", "udp"]
            .map(|protocol| rule(protocol, ALL_PORTS, "destinations", &anyone));

        let tag = format!("{}:{cluster}", label::CLUSTER);
        self.add_tag(&tag).await?;
        let existing = self.firewalls(cluster).await?;
        for (name, (rules, is_owned)) in names(cluster)
            .into_iter()
            .zip([(public, false), (internal.collect(), true)])
        {
            let (method, path) = match existing.iter().find(|own| own.name == name) {
                Some(own) if is_owned => (Method::PUT, format!("/v2/firewalls/{}", own.id)),
                Some(_) => continue,
                None => (Method::POST, "/v2/firewalls".to_owned()),
            };
            let firewall = json!({"name": name, "tags": [tag], "inbound_rules": rules, "outbound_rules": outbound});
            let mut body = self.api.send(method, &path, firewall).await?;

            let (id, mut patience) = (
                field::<String>(&body, "/firewall/id")?,
                Patience::new(ACTION_TIMEOUT),
            );
            while body["firewall"]["status"] == "waiting" && patience.pause().await {
                body = self.api.get(&format!("/v2/firewalls/{id}")).await?;
            }
            if body["firewall"]["status"] != "succeeded" {
                return Err(MachineError::Failed(format!(
                    "DigitalOcean has failed to apply the firewall {name}"
                )));
            }
        }
        Ok(())
    }

    async fn forget(&self, cluster: &str) -> Result {
        for firewall in self.firewalls(cluster).await? {
            self.remove(&format!("/v2/firewalls/{}", firewall.id))
                .await?;
        }
        Ok(())
    }

    async fn create(&self, order: &Order, user_data: &str) -> Result {
        let (tag, mut result) = (announcement(&order.name), Ok(()));
        if !(self.has_tag(&tag).await? && self.appears(&order.name, LIST_DELAY).await?) {
            let key = *self
                .login_key
                .get_or_try_init(|| self.upload_key(order))
                .await?;
            self.add_tag(&tag).await?;
            result = self.create_droplet(order, user_data, key).await;
        }
        if !matches!(result, Err(MachineError::Unknown(_))) {
            // An announcement that stays only delays the next creation of this name.
            let _ = self.remove(&format!("/v2/tags/{tag}")).await;
        }
        result
    }

    async fn label(&self, machine: &Machine, labels: &Labels) -> Result {
        let (old, new) = (tags(&machine.labels), tags(labels));
        let droplet =
            json!({"resources": [{"resource_id": machine.id, "resource_type": "droplet"}]});
        for tag in new.iter().filter(|tag| !old.contains(tag)) {
            self.add_tag(tag).await?;
            self.api
                .send(
                    Method::POST,
                    &format!("/v2/tags/{tag}/resources"),
                    droplet.clone(),
                )
                .await?;
        }
        // Only this droplet has a tag with its key or its node, so the tag itself goes.
        for tag in old.iter().filter(|tag| !new.contains(tag)) {
            self.remove(&format!("/v2/tags/{tag}")).await?;
        }
        Ok(())
    }

    async fn power_off(&self, machine: &Machine) -> Result {
        let path = format!("/v2/droplets/{}/actions", machine.id);
        let response = self
            .api
            .send(Method::POST, &path, json!({"type": "power_off"}))
            .await?;
        self.await_action(
            field(&response, "/action/id")?,
            &format!("power off {}", machine.name),
        )
        .await
    }

    async fn delete(&self, machine: &Machine) -> Result {
        self.remove(&format!("/v2/tags/{}", announcement(&machine.name)))
            .await?;
        self.remove(&format!("/v2/droplets/{}", machine.id)).await
    }
}
