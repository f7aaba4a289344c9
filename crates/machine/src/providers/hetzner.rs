//! Hetzner Cloud. The names of its servers are unique, so a repeated creation is refused.

use std::{net::IpAddr, time::Duration};

use async_trait::async_trait;
use ipnet::IpNet;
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

pub(super) const NAME: &str = "hetzner";
pub(super) const TOKEN: &str = "HCLOUD_TOKEN";
const DIALECT: Dialect = Dialect {
    title: "Hetzner Cloud",
    token: TOKEN,
    endpoint: ("HCLOUD_ENDPOINT", "https://api.hetzner.cloud/v1"),
    page_size: 50,
    next_page: "/meta/pagination/next_page",
    error,
};
const DEFAULTS: (&str, &str) = ("fsn1", "debian-13");
const ACTION_TIMEOUT: Duration = Duration::from_mins(10);
/// The number of sources that one rule of a firewall can have.
const MAX_SOURCES: usize = 100;

fn error(status: StatusCode, body: &Value) -> MachineError {
    let message = body["error"]["message"]
        .as_str()
        .map_or_else(|| status.to_string(), printable);
    let text = |advice: &str| format!("Hetzner Cloud: {message}{advice}");
    match body["error"]["code"].as_str().unwrap_or_default() {
        "unauthorized" | "token_readonly" => MachineError::Refused(text(
            ". Set HCLOUD_TOKEN to a token of the project that has the permission Read & Write",
        )),
        "resource_limit_exceeded" => MachineError::Refused(text(
            ". That is the account's quota: delete something, or ask Hetzner to raise it",
        )),
        "resource_unavailable" | "placement_error" => MachineError::Refused(text(
            ". The type is sold out there: choose another --type or --location",
        )),
        "protected" => {
            MachineError::Refused(text(". Turn off its protection in Hetzner's console"))
        }
        "not_found" => MachineError::Missing(text("")),
        // A firewall stays in use for a moment after its last server is gone.
        "conflict" | "locked" | "rate_limit_exceeded" | "resource_in_use" => {
            MachineError::Retry(text(""))
        }
        // An earlier request, whose answer was lost, may have created the object.
        "uniqueness_error" => MachineError::Unknown(text("")),
        _ if status.is_server_error() => MachineError::Unknown(text("")),
        _ => MachineError::Refused(text("")),
    }
}

#[derive(Deserialize)]
struct Named {
    name: Option<String>,
}

#[derive(Deserialize)]
struct Server {
    id: u64,
    name: String,
    status: String,
    public_net: Value,
    private_net: Vec<Value>,
    #[serde(rename = "server_type")]
    kind: ServerType,
    location: Named,
    image: Option<Named>,
    labels: Labels,
}

#[derive(Deserialize)]
struct ServerType {
    name: String,
    cores: u32,
    memory: f64,
    disk: u64,
    architecture: String,
    deprecation: Option<Value>,
    prices: Vec<Price>,
    /// A type is deprecated for each location.
    #[serde(default)]
    locations: Vec<Value>,
}

#[derive(Deserialize)]
struct Price {
    location: String,
    price_monthly: Value,
}

impl Price {
    fn amount(&self) -> Option<f64> {
        self.price_monthly["net"].as_str()?.parse().ok()
    }
}

#[derive(Deserialize)]
struct Firewall {
    id: u64,
    name: String,
    labels: Labels,
}

#[derive(Deserialize)]
struct SshKey {
    id: u64,
    public_key: String,
}

pub(super) struct Hetzner {
    api: Api,
    currency: OnceCell<String>,
    /// Servers are created concurrently, but the key must be uploaded once.
    login_key: OnceCell<u64>,
}

fn price(amount: f64, currency: &str) -> String {
    format!("{amount:.2} {currency} a month")
}

impl Hetzner {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            api: Api::new(&DIALECT)?,
            currency: OnceCell::new(),
            login_key: OnceCell::new(),
        })
    }

    async fn currency(&self) -> Result<&String> {
        self.currency
            .get_or_try_init(async || field(&self.api.get("/pricing").await?, "/pricing/currency"))
            .await
    }

    async fn machine(&self, server: Server) -> Result<Machine> {
        let (currency, location) = (
            self.currency().await?,
            server.location.name.unwrap_or_default(),
        );
        let amount = server
            .kind
            .prices
            .iter()
            .find(|own| own.location == location)
            .and_then(Price::amount);
        // `ipv6.ip` is a network, and nodes prefer IPv4 anyway.
        let addresses = [&server.public_net["ipv4"]]
            .into_iter()
            .chain(&server.private_net);
        Ok(Machine {
            id: server.id.to_string(),
            name: server.name,
            status: match server.status.as_str() {
                "running" => Status::Running,
                "off" => Status::Off,
                _ => Status::Changing,
            },
            addresses: addresses
                .filter_map(|own| own["ip"].as_str()?.parse().ok())
                .collect(),
            price: amount
                .map(|amount| price(amount, currency))
                .unwrap_or_default(),
            hardware: Hardware {
                kind: server.kind.name,
                location,
                image: server.image.and_then(|own| own.name).unwrap_or_default(),
            },
            labels: server.labels,
        })
    }

    /// Sends a request, and waits for all actions that it has started.
    async fn perform(&self, method: Method, path: &str, body: Value) -> Result {
        let response = self.api.send(method, path, body).await?;
        let lists = ["actions", "next_actions"].map(|key| response[key].as_array());
        let first = response.get("action").filter(|own| !own.is_null());
        let mut patience = Patience::new(ACTION_TIMEOUT);
        for mut action in first
            .into_iter()
            .chain(lists.into_iter().flatten().flatten())
            .cloned()
        {
            while action["status"] == "running" {
                if !patience.pause().await {
                    return Err(MachineError::Unknown(format!(
                        "Hetzner Cloud has not finished the action {}",
                        action["id"]
                    )));
                }
                action = field(
                    &self.api.get(&format!("/actions/{}", action["id"])).await?,
                    "/action",
                )?;
            }
            if action["status"] != "success" {
                return Err(MachineError::Failed(
                    error(StatusCode::BAD_REQUEST, &action).to_string(),
                ));
            }
        }
        Ok(())
    }

    async fn firewalls(&self, cluster: &str) -> Result<Vec<Firewall>> {
        let mut all: Vec<Firewall> = self.api.list("/firewalls", "firewalls").await?;
        all.retain(|own| {
            own.labels
                .get(label::CLUSTER)
                .is_some_and(|own| own == cluster)
        });
        Ok(all)
    }

    /// Without a key of its own, Hetzner gives root an expired password, which blocks all logins with a command.
    async fn upload_key(&self, order: &Order) -> Result<u64> {
        let keys: Vec<SshKey> = self.api.list("/ssh_keys", "ssh_keys").await?;
        if let Some(key) = keys
            .iter()
            .find(|own| own.public_key.starts_with(&order.login_key))
        {
            return Ok(key.id);
        }
        let name = format!("shoal-{:.8}", order.labels[label::BOOT_KEY]);
        let key = json!({"name": name, "public_key": order.login_key, "labels": {label::CLUSTER: order.cluster}});
        field(
            &self.api.send(Method::POST, "/ssh_keys", key).await?,
            "/ssh_key/id",
        )
    }
}

#[async_trait(?Send)]
impl Driver for Hetzner {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn list(&self) -> Result<Vec<Machine>> {
        let mut machines = Vec::new();
        for server in self.api.list("/servers", "servers").await? {
            machines.push(self.machine(server).await?);
        }
        Ok(machines)
    }

    async fn get(&self, id: &str) -> Result<Option<Machine>> {
        match found(self.api.get(&format!("/servers/{id}")).await)? {
            Some(body) => self.machine(field(&body, "/server")?).await.map(Some),
            None => Ok(None),
        }
    }

    async fn quote(&self, wish: &Hardware) -> Result<Quote> {
        let types: Vec<ServerType> = self.api.list("/server_types", "server_types").await?;
        let offers = types.iter().flat_map(|kind| {
            kind.prices.iter().filter_map(move |price| {
                let mut locations = kind.locations.iter();
                let is_deprecated = kind.deprecation.is_some()
                    || locations
                        .any(|own| own["name"] == *price.location && !own["deprecation"].is_null());
                Some(Offer {
                    kind: kind.name.clone(),
                    location: price.location.clone(),
                    cores: kind.cores,
                    memory_gb: kind.memory,
                    disk_gb: kind.disk,
                    monthly: price.amount()?,
                    is_ordinary: kind.architecture == "x86" && !is_deprecated,
                })
            })
        });
        let currency = self.currency().await?;
        catalog::choose(offers.collect(), wish, DEFAULTS, |amount| {
            price(amount, currency) + ", plus VAT and the IPv4 address"
        })
    }

    async fn admit(&self, cluster: &str, nodes: &[IpAddr]) -> Result {
        let rule = |protocol: &str, port: Option<&str>, sources: &[String]| json!({"direction": "in", "protocol": protocol, "port": port, "source_ips": sources});
        let anyone = ["0.0.0.0/0", "::/0"].map(str::to_owned);
        let mut public = vec![rule("icmp", None, &anyone)];
        public.extend(PUBLIC_PORTS.map(|port| rule("tcp", Some(port), &anyone)));
        let nodes: Vec<_> = nodes
            .iter()
            .map(|own| IpNet::from(*own).to_string())
            .collect();
        let internal = nodes.chunks(MAX_SOURCES).flat_map(|sources| {
            ["tcp", "udp"].map(|protocol| rule(protocol, Some("1-65535"), sources))
        });

        let existing = self.firewalls(cluster).await?;
        let rules = [(public, false), (internal.collect(), true)];
        for (name, (rules, is_owned)) in names(cluster).into_iter().zip(rules) {
            match existing.iter().find(|own| own.name == name) {
                Some(own) if is_owned => {
                    let path = format!("/firewalls/{}/actions/set_rules", own.id);
                    self.perform(Method::POST, &path, json!({"rules": rules}))
                        .await?;
                }
                Some(_) => {}
                None => {
                    let firewall =
                        json!({"name": name, "labels": {label::CLUSTER: cluster}, "rules": rules});
                    self.perform(Method::POST, "/firewalls", firewall).await?;
                }
            }
        }
        Ok(())
    }

    async fn forget(&self, cluster: &str) -> Result {
        for firewall in self.firewalls(cluster).await? {
            found(
                self.perform(
                    Method::DELETE,
                    &format!("/firewalls/{}", firewall.id),
                    Value::Null,
                )
                .await,
            )?;
        }
        Ok(())
    }

    async fn create(&self, order: &Order, user_data: &str) -> Result {
        let key = self
            .login_key
            .get_or_try_init(|| self.upload_key(order))
            .await?;
        let firewalls = self.firewalls(&order.cluster).await?;
        let server = json!({
            "name": order.name,
            "server_type": order.hardware.kind,
            "location": order.hardware.location,
            "image": order.hardware.image,
            "labels": order.labels,
            "ssh_keys": [key],
            "firewalls": firewalls.iter().map(|own| json!({"firewall": own.id})).collect::<Vec<_>>(),
            "user_data": user_data,
        });
        self.perform(Method::POST, "/servers", server).await
    }

    async fn label(&self, machine: &Machine, labels: &Labels) -> Result {
        self.perform(
            Method::PUT,
            &format!("/servers/{}", machine.id),
            json!({"labels": labels}),
        )
        .await
    }

    async fn power_off(&self, machine: &Machine) -> Result {
        self.perform(
            Method::POST,
            &format!("/servers/{}/actions/poweroff", machine.id),
            Value::Null,
        )
        .await
    }

    async fn delete(&self, machine: &Machine) -> Result {
        self.perform(
            Method::DELETE,
            &format!("/servers/{}", machine.id),
            Value::Null,
        )
        .await
    }
}
