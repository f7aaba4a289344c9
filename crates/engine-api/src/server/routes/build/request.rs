//! Parses the query parameters of `POST /build`.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, de::DeserializeOwned};
use shoal_build::{BuildError, CacheSource, NoCache, Request, parse_extra_host, parse_network};
use shoal_engine::blueprint::{HostLimits, HostOptions};
use shoal_types::spec::{Resources, Ulimit};

use crate::{
    convert,
    server::{
        error::{ApiError, ApiResult},
        query::Query,
    },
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

impl From<BuildError> for ApiError {
    fn from(error: BuildError) -> Self {
        match error {
            BuildError::Failed(message) => {
                Self::new(http::StatusCode::INTERNAL_SERVER_ERROR, message)
            }
            error => Self::bad_request(error.to_string()),
        }
    }
}

pub(super) fn reject_unsupported(query: &Query) -> ApiResult<()> {
    for (key, feature) in [
        ("squash", "squashing layers"),
        ("securityopt", "setting security options for a build"),
        ("cgroupparent", "setting a cgroup parent for a build"),
    ] {
        if !matches!(query.text(key), "" | "0" | "false" | "null" | "[]") {
            return Err(ApiError::not_yet(feature));
        }
    }
    Ok(())
}

/// Returns the request of a classic build, without its Dockerfile and ignore file.
pub(super) fn read(query: &Query) -> ApiResult<Request> {
    reject_unsupported(query)?;
    if !json::<Vec<WireOutput>>(query, "outputs")?.is_empty() {
        let text = "outputs need BuildKit's protocol: build with version=2";
        return Err(ApiError::bad_request(text));
    }
    let args: BTreeMap<String, Option<String>> = json(query, "buildargs")?;
    let labels: BTreeMap<String, String> = json(query, "labels")?;
    let ulimits: Vec<WireUlimit> = json(query, "ulimits")?;
    let cache_from: Vec<String> = json(query, "cachefrom")?;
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
        cache_from: cache_from
            .iter()
            .map(|name| CacheSource::reference(name))
            .collect(),
        pull: query.flag("pull"),
        platform: query.text("platform").to_owned(),
        network: parse_network(query.text("networkmode"))?,
        hosts: hosts.map(parse_extra_host).collect::<Result<_, _>>()?,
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
        keeps_failed_step: !query.text("rm").is_empty()
            && !query.flag("rm")
            && !query.flag("forcerm"),
        ..Request::default()
    };
    convert::check_build_limits(&request)?;
    Ok(request)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WireOutput {
    pub(super) r#type: String,
    #[serde(default)]
    pub(super) attrs: Option<HashMap<String, String>>,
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
    use shoal_build::parse_tags;
    use shoal_engine::StepNetwork;

    use super::*;

    #[test]
    fn the_api_parses_the_parameters_of_a_build_request() {
        let query = Query::parse(
            "buildargs=%7B%22a%22%3A%221%22%2C%22b%22%3Anull%7D&t=x&t=y%2Fz%3A2&networkmode=none&extrahosts=db%3A1.2.3.4&memory=33554432&ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Hard%22%3A2%2C%22Soft%22%3A1%7D%5D&nocache=1&cachefrom=%5B%5D&rm=1",
        );
        let request = read(&query).unwrap();
        assert_eq!(
            request.args,
            BTreeMap::from([("a".to_owned(), "1".to_owned())])
        );
        assert_eq!(parse_tags(query.all("t")).unwrap(), ["x:latest", "y/z:2"]);
        assert_eq!(request.hosts, ["1.2.3.4 db"]);
        assert_eq!(request.network, StepNetwork::None);
        assert_eq!(request.no_cache, NoCache::All);
        assert_eq!(request.ulimits[0].soft, 1);
        assert!(parse_tags(Query::parse("t=A").all("t")).is_err());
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
