//! DNS queries. They use TCP, which needs no retransmission and has no truncated responses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RData, RecordType},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::provider::{TxtRecord, parse_server};
use crate::{AcmeError, BoxFuture};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ALIASES: usize = 8;
const MAX_NAME_SERVERS: usize = 8;
const PROPAGATION_TIMEOUT: Duration = Duration::from_mins(2);
const PROPAGATION_INTERVAL: Duration = Duration::from_secs(1);

/// A recursive DNS server; `None` selects the system's resolver.
#[derive(Debug)]
pub struct Resolver(pub Option<SocketAddr>);

impl Resolver {
    /// Returns the addresses of `host` in order, IPv4 first.
    pub(crate) async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, AcmeError> {
        let mut addresses = Vec::new();
        if let Some(server) = self.0 {
            for kind in [RecordType::A, RecordType::AAAA] {
                let answers = query(server, &name(host)?, kind).await?.answers;
                addresses.extend(answers.iter().filter_map(|record| record.data.ip_addr()));
            }
        } else {
            let found = tokio::net::lookup_host((host, 0)).await;
            let found = found.map_err(|error| AcmeError::unavailable(&error.to_string()))?;
            addresses.extend(found.map(|address| address.ip()));
        }
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }

    /// Returns the name of the TXT record for the challenges of `host`, after following CNAME records.
    pub fn challenge_name<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Result<String, AcmeError>> {
        Box::pin(async move {
            let server = self.server();
            let first = format!("_acme-challenge.{}", host.trim_start_matches("*."));
            let mut current = name(&first)?;
            for _ in 0..=MAX_ALIASES {
                let answers = query(server, &current, RecordType::CNAME).await?.answers;
                let alias = answers.into_iter().find_map(|record| match record.data {
                    RData::CNAME(target) if record.name == current => Some(target.0),
                    _ => None,
                });
                match alias {
                    Some(target) => current = target,
                    None => return Ok(current.to_ascii().trim_end_matches('.').to_owned()),
                }
            }
            let message = format!("{first} has more than {MAX_ALIASES} CNAME records in a row");
            Err(AcmeError::unavailable(&message))
        })
    }

    /// Waits until the zone's name servers have `record`. Returns false after a timeout.
    ///
    /// A recursive server is queried only if the zone has no known name servers, because it caches the record's absence.
    pub fn wait_for<'a>(&'a self, record: &'a TxtRecord) -> BoxFuture<'a, bool> {
        let wait = async move {
            let name = name(&record.name).ok()?;
            let mut servers = self.name_servers(&name).await;
            if servers.is_empty() {
                servers.push(self.server());
            }
            while !is_published(&servers, &name, &record.value).await {
                sleep(PROPAGATION_INTERVAL).await;
            }
            Some(())
        };
        Box::pin(async move { timeout(PROPAGATION_TIMEOUT, wait).await == Ok(Some(())) })
    }

    /// Returns one address for each name server of the zone that contains `name`.
    async fn name_servers(&self, name: &Name) -> Vec<SocketAddr> {
        let (mut zone, mut hosts) = (name.clone(), Vec::new());
        // The servers of a top-level domain would only refer to others.
        while hosts.is_empty() && zone.num_labels() > 1 {
            let response = query(self.server(), &zone, RecordType::NS).await;
            for record in response.into_iter().flat_map(|response| response.answers) {
                if let RData::NS(host) = record.data
                    && record.name == zone
                {
                    hosts.push(host.0.to_ascii());
                }
            }
            zone = zone.base_name();
        }
        let mut servers = Vec::new();
        for host in hosts.iter().take(MAX_NAME_SERVERS) {
            let addresses = self.addresses(host).await.unwrap_or_default();
            servers.extend(addresses.first().map(|ip| SocketAddr::new(*ip, 53)));
        }
        servers
    }

    fn server(&self) -> SocketAddr {
        self.0.unwrap_or_else(|| {
            let file = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
            let servers = file.lines().filter_map(|l| l.strip_prefix("nameserver"));
            let first = servers.map(str::trim).find_map(parse_server);
            first.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 53).into())
        })
    }
}

/// Returns whether at least one server responds, and all responses have the TXT record.
async fn is_published(servers: &[SocketAddr], name: &Name, value: &str) -> bool {
    let is_value =
        |data: &RData| matches!(data, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes());
    let mut found = false;
    for server in servers {
        if let Ok(response) = query(*server, name, RecordType::TXT).await {
            found = response.answers.iter().any(|record| is_value(&record.data));
            if !found {
                break;
            }
        }
    }
    found
}

/// Parses a fully qualified name.
pub(super) fn name(text: &str) -> Result<Name, AcmeError> {
    let parsed = Name::from_ascii(text);
    let mut name =
        parsed.map_err(|e| AcmeError::failed_to(&format!("parse the name {text}"), &e))?;
    name.set_fqdn(true);
    Ok(name)
}

/// Sends one query. A name that does not exist is not an error.
pub(super) fn query(
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
) -> BoxFuture<'_, Result<Message, AcmeError>> {
    Box::pin(async move {
        let mut message = Message::query();
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(name.clone(), kind));
        let action = format!("query the DNS server {server} for {name}");
        let request = message
            .to_vec()
            .map_err(|e| AcmeError::failed_to(&action, &e))?;
        let response = exchange(server, &request).await;
        let response = response.map_err(|e| AcmeError::failed_to(&action, &e))?;
        let response =
            Message::from_vec(&response).map_err(|e| AcmeError::failed_to(&action, &e))?;
        match response.metadata.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(AcmeError::unavailable(&format!(
                "failed to {action}: {code}"
            ))),
        }
    })
}

/// Sends an encoded message, and returns the encoded response.
pub(super) async fn exchange(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        stream
            .write_all(&[&length.to_be_bytes(), request].concat())
            .await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok(response)
    };
    timeout(TIMEOUT, exchange).await?
}
