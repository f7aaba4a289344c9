//! What the parameters of `POST /build` ask for.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, de::DeserializeOwned};
use shoal_build::{NoCache, Request};
use shoal_engine::{
    StepNetwork,
    blueprint::{HostLimits, HostOptions},
};
use shoal_types::spec::{Resources, Ulimit};

use crate::{
    convert,
    server::{
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WireUlimit {
    pub(super) name: String,
    #[serde(default)]
    pub(super) soft: i64,
    #[serde(default)]
    pub(super) hard: i64,
}

/// What Docker has and Shoal has not.
pub(super) fn refuse(query: &Query) -> ApiResult<()> {
    for (key, what) in [
        ("squash", "squashing layers"),
        ("securityopt", "security options of builds"),
        ("cgroupparent", "a cgroup parent of builds"),
    ] {
        if !matches!(query.text(key), "" | "0" | "false" | "null" | "[]") {
            return Err(ApiError::not_yet(what));
        }
    }
    Ok(())
}

/// All but the files.
pub(super) fn read(query: &Query) -> ApiResult<Request> {
    refuse(query)?;
    if !json::<Vec<WireOutput>>(query, "outputs")?.is_empty() {
        let text = "outputs need BuildKit's protocol: build with version=2";
        return Err(ApiError::bad_request(text));
    }
    let args: BTreeMap<String, Option<String>> = json(query, "buildargs")?;
    let labels: BTreeMap<String, String> = json(query, "labels")?;
    let ulimits: Vec<WireUlimit> = json(query, "ulimits")?;
    let hosts = query.all("extrahosts").filter(|host| !host.is_empty());
    let limits = HostLimits {
        memory_and_swap: number(query, "memswap")?,
        cpu_shares: number(query, "cpushares")?,
        cpu_period: number(query, "cpuperiod")?,
        cpu_quota: number(query, "cpuquota")?,
        cpuset_cpus: query.text("cpusetcpus").to_owned(),
        cpuset_mems: query.text("cpusetmems").to_owned(),
        ..HostLimits::default()
    };
    let request = Request {
        target: query.text("target").to_owned(),
        args: args
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
        labels,
        no_cache: if query.flag("nocache") {
            NoCache::All
        } else {
            NoCache::Never
        },
        cache_from: json(query, "cachefrom")?,
        pull: query.flag("pull"),
        platform: query.text("platform").to_owned(),
        network: network(query.text("networkmode"))?,
        hosts: hosts.map(host).collect::<ApiResult<_>>()?,
        ulimits: ulimits
            .into_iter()
            .map(|limit| Ulimit {
                name: limit.name,
                soft: limit.soft,
                hard: limit.hard,
            })
            .collect(),
        limits: Resources {
            memory_bytes: number(query, "memory")?,
            ..Resources::default()
        },
        host: HostOptions {
            shm_bytes: number(query, "shmsize")?,
            limits,
            ..HostOptions::default()
        },
        is_classic: true,
        ..Request::default()
    };
    check_limits(&request)?;
    Ok(request)
}

/// Those of steps are refused where those of a container are.
pub(super) fn check_limits(request: &Request) -> ApiResult<()> {
    let limits = &request.host.limits;
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    convert::limits(&wire::HostConfig {
        memory: signed(request.limits.memory_bytes),
        memory_swap: limits.memory_and_swap,
        cpu_period: signed(limits.cpu_period),
        cpu_quota: limits.cpu_quota,
        cpuset_cpus: limits.cpuset_cpus.clone(),
        cpuset_mems: limits.cpuset_mems.clone(),
        ..wire::HostConfig::default()
    })?;
    Ok(())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WireOutput {
    pub(super) r#type: String,
    #[serde(default)]
    pub(super) attrs: Option<HashMap<String, String>>,
}

/// Each with its tag.
pub(super) fn names<'a>(names: impl Iterator<Item = &'a str>) -> ApiResult<Vec<String>> {
    let names = names.filter(|name| !name.is_empty());
    let names = names.map(|name| match shoal_engine::image::Reference::parse_target(name) {
        Ok(reference) if reference.digest().is_none() => {
            Ok(reference.with_default_tag().familiar())
        }
        Ok(_) => Err(ApiError::bad_request(
            "build tag cannot contain a digest: refusing to create a tag with a digest reference",
        )),
        Err(error) => Err(ApiError::bad_request(error.to_string())),
    });
    names.collect()
}

pub(super) fn network(mode: &str) -> ApiResult<StepNetwork> {
    match mode {
        "" | "default" | "bridge" | "sandbox" => Ok(StepNetwork::Bridge),
        "host" => Ok(StepNetwork::Host),
        "none" => Ok(StepNetwork::None),
        other => Ok(match other.strip_prefix("container:") {
            Some("") => {
                return Err(ApiError::bad_request(
                    "invalid network mode: container: needs a name or ID",
                ));
            }
            Some(name) => StepNetwork::Container(name.to_owned()),
            None => StepNetwork::Of(other.to_owned()),
        }),
    }
}

/// `name:IP` or `name=IP` as a line of `/etc/hosts`.
pub(super) fn host(text: &str) -> ApiResult<String> {
    let found = text.split_once('=').or_else(|| text.split_once(':'));
    match found {
        Some((name, "host-gateway")) => Ok(format!("host-gateway {name}")),
        Some((name, addr))
            if addr
                .trim_matches(['[', ']'])
                .parse::<std::net::IpAddr>()
                .is_ok() =>
        {
            Ok(format!("{} {name}", addr.trim_matches(['[', ']'])))
        }
        _ => Err(ApiError::bad_request(format!(
            "invalid extra host {text:?}: it takes NAME:IP"
        ))),
    }
}

pub(super) fn json<T: DeserializeOwned + Default>(query: &Query, key: &str) -> ApiResult<T> {
    match query.text(key) {
        "" | "null" => Ok(T::default()),
        text => serde_json::from_str(text)
            .map_err(|error| ApiError::bad_request(format!("invalid {key}: {error}"))),
    }
}

fn number<T: std::str::FromStr + Default>(query: &Query, key: &str) -> ApiResult<T> {
    match query.text(key) {
        "" => Ok(T::default()),
        text => text
            .parse()
            .map_err(|_| ApiError::bad_request(format!("invalid {key}: {text:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_dockers() {
        let query = Query::parse(
            "buildargs=%7B%22a%22%3A%221%22%2C%22b%22%3Anull%7D&t=x&t=y%2Fz%3A2&networkmode=none&extrahosts=db%3A1.2.3.4&memory=33554432&ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Hard%22%3A2%2C%22Soft%22%3A1%7D%5D&nocache=1&cachefrom=%5B%5D&rm=1",
        );
        let request = read(&query).unwrap();
        assert_eq!(
            request.args,
            BTreeMap::from([("a".to_owned(), "1".to_owned())])
        );
        assert_eq!(names(query.all("t")).unwrap(), ["x:latest", "y/z:2"]);
        assert_eq!(request.hosts, ["1.2.3.4 db"]);
        assert_eq!(request.network, StepNetwork::None);
        assert_eq!(request.no_cache, NoCache::All);
        assert_eq!(request.ulimits[0].soft, 1);
        assert!(names(Query::parse("t=A").all("t")).is_err());
        for refused in [
            "outputs=%5B%7B%22Type%22%3A%22tar%22%7D%5D",
            "memory=x",
            "extrahosts=x",
            "networkmode=container%3A",
        ] {
            assert!(read(&Query::parse(refused)).is_err(), "{refused}");
        }
    }
}
