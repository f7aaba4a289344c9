//! Parses and validates the requests that create, join and update a swarm.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    time::Duration,
};

use shoal_types::{
    object::{CertifiedKey, Cluster, Sensitive},
    spec::{Availability, Ipv4Net},
};

use crate::{
    convert,
    server::error::{ApiError, ApiResult},
    swarm::{ClusterSettings, ControlError, InitRequest, JoinRequest, RootSettings},
    wire,
};

/// VXLAN's registered port (RFC 7348), Docker's default for traffic between containers.
const DATA_PATH_PORT: u32 = 4789;
/// The default port on which managers listen.
const CLUSTER_PORT: u16 = 2377;
pub(super) const SUBNET_PREFIX: u32 = 24;
const TASK_HISTORY: i64 = 5;
/// SwarmKit's minimum (`ca/certificates.go`).
const SHORTEST_CERTIFICATE: Duration = Duration::from_hours(1);
/// With a shorter period, a node would be marked down before TCP retransmits a lost packet. With a longer one, failures would
/// go unnoticed.
const HEARTBEAT_PERIODS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(1);

const LOG_LIMITS: RangeInclusive<u64> = 1_000_000..=1_000_000_000_000;

pub(super) fn invalid_field(field: &str, why: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("{why} ({field})")).with_field(field)
}

pub(super) fn init_request(request: wire::InitRequest) -> ApiResult<InitRequest> {
    let settings = settings(&request.spec)?;
    if settings.volume_policy.is_some() {
        let why = "the label shoal.volumes cannot be set when a swarm is created: set it with a swarm update";
        return Err(invalid_field("Spec.Labels", why));
    }
    if settings.log_limit.is_some() {
        let why = "the log limit cannot be set when a swarm is created: set it with a swarm update";
        return Err(invalid_field("TaskDefaults.LogLimit", why));
    }
    if settings.root != RootSettings::default() {
        let why = "the root certificate cannot be set when a swarm is created: set it with `docker swarm ca --rotate`";
        return Err(invalid_field("Spec.CAConfig", why));
    }
    let data_path_port = match request.data_path_port {
        0 => DATA_PATH_PORT,
        port @ 1024..=49151 => port,
        port => {
            let why = format!("Datapath port number must be in the range 1024-49151: {port}");
            return Err(invalid_field("DataPathPort", why));
        }
    };
    let pools = request.default_addr_pool.iter().map(|text| {
        text.parse::<Ipv4Net>()
            .map_err(|error| invalid_field("DefaultAddrPool", error))
    });
    let address_pools: Vec<Ipv4Net> = pools.collect::<ApiResult<_>>()?;
    let prefix = if request.subnet_size == 0 {
        SUBNET_PREFIX
    } else {
        request.subnet_size
    };
    let largest = address_pools
        .iter()
        .map(|pool| pool.prefix())
        .max()
        .unwrap_or(8);
    let subnet_prefix = u8::try_from(prefix)
        .ok()
        .filter(|p| (largest..=29).contains(p));
    let subnet_prefix = subnet_prefix.ok_or_else(|| {
        invalid_field(
            "SubnetSize",
            format!("subnet size must be between {largest} and 29: {prefix}"),
        )
        .with_code(wire::ErrorCode::InvalidSubnetSize)
    })?;
    Ok(InitRequest {
        listen: listen_addr(&request.listen_addr)?,
        advertise: request.advertise_addr,
        data_path: request.data_path_addr,
        data_path_port: u16::try_from(data_path_port).expect("checked against the range above"),
        force_new_cluster: request.force_new_cluster,
        availability: availability(&request.availability)?,
        address_pools,
        subnet_prefix,
        task_history_limit: settings.task_history_limit,
        certificate_life: settings.certificate_life,
        heartbeat_period: settings.heartbeat_period,
        snapshots: settings.snapshots,
        raft_ticks: settings.raft_ticks,
        autolock: settings.autolock || request.auto_lock_managers,
        encrypt_traffic: settings.encrypt_traffic,
        labels: settings.labels,
    })
}

/// The error messages follow moby's `daemon/cluster/swarm.go`.
pub(super) fn join_request(request: wire::JoinRequest) -> ApiResult<JoinRequest> {
    let listen = listen_addr(&request.listen_addr)?;
    if request.remote_addrs.is_empty() {
        return Err(invalid_field(
            "RemoteAddrs",
            "at least 1 RemoteAddr is required to join",
        ));
    }
    let remotes = request.remote_addrs.iter().map(|addr| remote_addr(addr));
    let remotes = remotes.collect::<ApiResult<_>>()?;
    let token = request.join_token.trim();
    if !is_token(token) {
        return Err(invalid_field(
            "JoinToken",
            "invalid join token: copy the complete token that \"docker swarm join-token\" prints on a \
             manager",
        ));
    }
    Ok(JoinRequest {
        listen,
        advertise: request.advertise_addr,
        data_path: request.data_path_addr,
        remotes,
        token: token.to_owned(),
        availability: availability(&request.availability)?,
    })
}

/// Parses `HOST:PORT`, `HOST` or `:PORT`, where the host is an IP address or an interface. Returns `None` for an empty address.
fn listen_addr(text: &str) -> ApiResult<Option<String>> {
    let bare = text.strip_prefix("tcp://").unwrap_or(text);
    if bare.is_empty() {
        return Ok(None);
    }
    if let Some(addr) = without_port(bare) {
        return Ok(Some(SocketAddr::new(addr, CLUSTER_PORT).to_string()));
    }
    if bare.parse::<SocketAddr>().is_ok() {
        return Ok(Some(bare.to_owned()));
    }
    let (host, port) = match bare.rsplit_once(':') {
        Some((host, port)) => (host, port.parse::<u16>().ok()),
        None => (bare, Some(CLUSTER_PORT)),
    };
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    match port {
        Some(port) if is_interface_name(host) => Ok(Some(format!("{host}:{port}"))),
        _ => {
            let why = format!(
                "listen address must be an IP address or network interface (with optional port \
                 number), not {text:?}"
            );
            Err(invalid_field("ListenAddr", why))
        }
    }
}

/// Parses an IP address that has no port. An IPv6 address may be in brackets.
fn without_port(text: &str) -> Option<IpAddr> {
    match text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(inner) => inner.parse().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

/// The kernel's rule, `dev_valid_name`.
fn is_interface_name(text: &str) -> bool {
    let is_good = |c: char| !c.is_whitespace() && !matches!(c, '/' | ':');
    (1..=15).contains(&text.len()) && text.chars().all(is_good)
}

/// Returns `host:port`, with the default port if the address has none.
fn remote_addr(text: &str) -> ApiResult<String> {
    let invalid =
        |why: &str| invalid_field("RemoteAddrs", format!("invalid remoteAddr {text:?}: {why}"));
    let bare = text.strip_prefix("tcp://").unwrap_or(text);
    if bare.is_empty() {
        return Err(invalid("invalid empty address"));
    }
    if let Some(addr) = without_port(bare) {
        return Ok(SocketAddr::new(addr, CLUSTER_PORT).to_string());
    }
    let (host, port) = match bare.rsplit_once(':') {
        Some((host, "")) => (host, CLUSTER_PORT),
        Some((host, port)) => {
            let port = port.parse().ok().filter(|port| *port != 0);
            let port = port.ok_or_else(|| invalid("the port must be a number from 1 to 65535"))?;
            (host, port)
        }
        None => (bare, CLUSTER_PORT),
    };
    let name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let in_brackets = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_host = match in_brackets {
        Some(addr) => addr.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(name),
    };
    if is_host {
        Ok(format!("{host}:{port}"))
    } else {
        Err(invalid("expected HOST:PORT"))
    }
}

/// Checks only the syntax: `SWMTKN-1-` and two base-36 numbers (swarmkit `ca/config.go`).
fn is_token(text: &str) -> bool {
    let digits = |text: &str| {
        let digit = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
        !text.is_empty() && text.bytes().all(digit)
    };
    text.strip_prefix("SWMTKN-1-")
        .and_then(|rest| rest.split_once('-'))
        .is_some_and(|(digest, secret)| digits(digest) && digits(secret))
}

fn log_limit(bytes: u64) -> ApiResult<u64> {
    if bytes != 0 && !LOG_LIMITS.contains(&bytes) {
        let why = "the log limit must be from 1m to 1t, or 0 for no limit";
        return Err(invalid_field("TaskDefaults.LogLimit", why));
    }
    Ok(bytes)
}

fn availability(text: &str) -> ApiResult<Availability> {
    match text {
        "" => Ok(Availability::Active),
        text => Ok(convert::availability(text)?),
    }
}

/// Returns the settings that can be changed, and refuses unsupported ones.
/// As in Docker, an omitted setting gets its default.
pub(super) fn settings(spec: &wire::SwarmSpec) -> ApiResult<ClusterSettings> {
    if !matches!(spec.name.as_str(), "" | "default") {
        return Err(invalid_field(
            "Name",
            "swarm spec must be named \"default\"",
        ));
    }
    let ca = &spec.ca_config;
    let sets_log_driver = spec.task_defaults.log_driver.is_some();
    for (is_changed, field) in [
        (!ca.external_cas.is_empty(), "CAConfig.ExternalCAs"),
        (sets_log_driver, "TaskDefaults.LogDriver"),
    ] {
        if is_changed {
            return Err(ApiError::not_yet(&format!("changing {field}")));
        }
    }
    let labels = spec.labels.clone().unwrap_or_default();
    Ok(ClusterSettings {
        log_limit: spec.task_defaults.log_limit.map(log_limit).transpose()?,
        volume_policy: convert::options::volume_policy(&labels)?,
        encrypt_traffic: spec.encryption_config.encrypt_traffic,
        labels,
        task_history_limit: spec
            .orchestration
            .task_history_retention_limit
            .unwrap_or(TASK_HISTORY),
        certificate_life: certificate_life(ca.node_cert_expiry)?,
        heartbeat_period: heartbeat_period(spec.dispatcher.heartbeat_period)?,
        snapshots: convert::snapshots(&spec.raft),
        raft_ticks: convert::raft_ticks(&spec.raft)
            .ok_or_else(|| invalid_field("Raft", "ticks must be from 0 to 4294967295"))?,
        autolock: spec.encryption_config.auto_lock_managers,
        root: root_settings(ca)?,
    })
}

fn root_settings(ca: &wire::CaConfig) -> ApiResult<RootSettings> {
    let why = "a root certificate and its key must be given together";
    let custom = match (ca.signing_ca_cert.as_str(), ca.signing_ca_key.as_str()) {
        ("", "") => None,
        ("", _) => return Err(invalid_field("CAConfig.SigningCACert", why)),
        (_, "") => return Err(invalid_field("CAConfig.SigningCAKey", why)),
        (certificate, key) => Some(CertifiedKey {
            chain: certificate.to_owned(),
            key: Sensitive(key.to_owned()),
        }),
    };
    Ok(RootSettings {
        force_rotate: ca.force_rotate,
        custom,
    })
}

/// Zero stands for the default.
fn heartbeat_period(nanos: i64) -> ApiResult<Duration> {
    if nanos == 0 {
        return Ok(Cluster::HEARTBEAT_PERIOD);
    }
    let period = u64::try_from(nanos).map(Duration::from_nanos);
    let possible = period
        .ok()
        .filter(|period| HEARTBEAT_PERIODS.contains(period));
    possible.ok_or_else(|| {
        let error = ControlError::Invalid {
            field: "Dispatcher.HeartbeatPeriod".to_owned(),
            message: "the dispatcher's heartbeat period must be between 1s and 1h0m0s".to_owned(),
        };
        error.into()
    })
}

/// Zero stands for the default.
fn certificate_life(nanos: i64) -> ApiResult<Duration> {
    if nanos == 0 {
        return Ok(convert::CERTIFICATE_LIFE);
    }
    let life = u64::try_from(nanos).map(Duration::from_nanos);
    let long_enough = life.ok().filter(|life| *life >= SHORTEST_CERTIFICATE);
    long_enough.ok_or_else(|| {
        let error = ControlError::Invalid {
            field: "CAConfig.NodeCertExpiry".to_owned(),
            message: "minimum certificate expiry time is 1h0m0s".to_owned(),
        };
        error.into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_address_without_a_port_gets_the_default_port() {
        for (given, whole) in [
            ("10.0.0.1", "10.0.0.1:2377"),
            ("10.0.0.1:99", "10.0.0.1:99"),
            ("tcp://m-1.example:", "m-1.example:2377"),
            ("fd00::1", "[fd00::1]:2377"),
            ("[::1]", "[::1]:2377"),
            ("[fd00::1]:5", "[fd00::1]:5"),
        ] {
            assert_eq!(remote_addr(given).as_deref(), Ok(whole), "{given}");
        }
        for given in ["", "tcp://", ":2377", "a b:1", "a:0", "a:x", "[x]:1", "a/b"] {
            let error = remote_addr(given).unwrap_err();
            assert!(error.message.contains("RemoteAddrs"), "{given}: {error:?}");
        }
    }

    #[test]
    fn listen_addresses_may_omit_the_host_or_the_port() {
        assert_eq!(listen_addr(""), Ok(None));
        for (given, whole) in [
            ("0.0.0.0:2377", "0.0.0.0:2377"),
            (":1", "0.0.0.0:1"),
            ("::1", "[::1]:2377"),
            ("10.1.1.1", "10.1.1.1:2377"),
            ("eth0:99", "eth0:99"),
            ("eth0", "eth0:2377"),
        ] {
            assert_eq!(listen_addr(given), Ok(Some(whole.to_owned())));
        }
        for wrong in [
            "10.0.0.1:99999",
            "eth0:x",
            "[::1",
            "a b:1",
            "sixteen-letters0:1",
        ] {
            assert!(listen_addr(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_join_token_must_contain_both_a_ca_digest_and_a_secret() {
        assert!(is_token("SWMTKN-1-0abc-9z"));
        for text in [
            "",
            "SWMTKN-1-",
            "SWMTKN-1-abc",
            "SWMTKN-1--a",
            "SWMTKN-1-a-",
            "SWMTKN-2-a-b",
            "SWMTKN-1-a-B",
            "SWMTKN-1-a-b-c",
        ] {
            assert!(!is_token(text), "{text}");
        }
    }

    #[test]
    fn a_certificate_lifetime_shorter_than_one_hour_is_refused() {
        assert_eq!(certificate_life(0), Ok(Duration::from_hours(90 * 24)));
        assert_eq!(
            certificate_life(3_600_000_000_000),
            Ok(SHORTEST_CERTIFICATE)
        );
        for nanos in [-1, 1, 3_599_999_999_999] {
            let error = certificate_life(nanos).unwrap_err();
            assert_eq!(error.status, http::StatusCode::BAD_REQUEST);
            assert!(error.message.contains("1h0m0s"), "{error:?}");
        }
    }

    #[test]
    fn unsupported_heartbeat_periods_are_refused() {
        assert_eq!(heartbeat_period(0), Ok(Cluster::HEARTBEAT_PERIOD));
        assert_eq!(heartbeat_period(1_000_000_000), Ok(Duration::from_secs(1)));
        for nanos in [-1, 1, 999_999_999, 3_600_000_000_001] {
            let error = heartbeat_period(nanos).unwrap_err();
            assert_eq!(error.status, http::StatusCode::BAD_REQUEST);
            assert!(error.message.contains("between 1s and 1h"), "{error:?}");
        }
    }

    #[test]
    fn the_api_parses_and_validates_swarm_settings() {
        let current = wire::SwarmSpec::default();
        assert!(settings(&current).is_ok());
        let mut spec = current.clone();
        spec.raft.snapshot_interval += 1;
        spec.raft.keep_old_snapshots = Some(2);
        spec.orchestration.task_history_retention_limit = Some(3);
        let taken = settings(&spec).unwrap();
        assert_eq!(taken.task_history_limit, 3);
        assert_eq!((taken.snapshots.interval, taken.snapshots.older), (1, 2));
        let mut spec = current.clone();
        spec.ca_config.force_rotate = 1;
        assert_eq!(settings(&spec).unwrap().root.force_rotate, 1);
        spec.ca_config.signing_ca_key = "key".to_owned();
        let error = settings(&spec).unwrap_err();
        assert!(error.message.contains("SigningCACert"), "{error:?}");
        let mut spec = current.clone();
        spec.encryption_config.auto_lock_managers = true;
        assert!(settings(&spec).unwrap().autolock);
        let mut spec = current;
        spec.ca_config.node_cert_expiry = 7_200_000_000_000;
        let life = settings(&spec).unwrap().certificate_life;
        assert_eq!(life, Duration::from_hours(2));
    }
}
