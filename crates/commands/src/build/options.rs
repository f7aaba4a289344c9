//! Converts the flags of `shoal build` to options of BuildKit's Dockerfile frontend.

use std::collections::HashMap;

use serde_json::{Value, json};
use shoal_buildkit::protocol::LINT_REQUEST;

use super::BuildArgs;
use crate::{
    error::{CliError, Result},
    opts::{Bytes, list},
};

/// Returns all options except those that locate files. `proxies` are `NAME=value`, and `variable` reads the environment.
pub(super) fn of(
    args: &BuildArgs,
    proxies: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<HashMap<String, String>> {
    let ulimits = args.ulimit.iter();
    let ulimits = ulimits.map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard));
    let when = |is_set: bool, value: &str| if is_set { value } else { "" }.to_owned();
    let bytes = |given: Option<Bytes>| text(given.map(|bytes| bytes.0));
    let plain = [
        ("target", args.target.clone()),
        ("platform", args.platform.join(",")),
        ("image-resolve-mode", when(args.pull, "pull")),
        ("requestid", when(args.check, LINT_REQUEST)),
        (
            "force-network-mode",
            when(args.network != "default", &args.network),
        ),
        ("no-cache", args.no_cache_filter.join(",")),
        ("cache-imports", caches(&args.cache_from)?),
        ("add-hosts", args.add_host.join(",")),
        ("ulimit", ulimits.collect::<Vec<_>>().join(",")),
        ("shm-size", bytes(args.shm_size)),
        ("memory", bytes(args.memory)),
        ("memswap", bytes(args.memory_swap)),
        ("cpuperiod", text(args.cpu_period)),
        ("cpuquota", text(args.cpu_quota)),
        ("cpushares", text(args.cpu_shares)),
        ("cpusetcpus", text(args.cpuset_cpus.as_ref())),
        ("cpusetmems", text(args.cpuset_mems.as_ref())),
    ];
    let given = plain.into_iter().filter(|(_, value)| !value.is_empty());
    let mut options: HashMap<_, _> = given.map(|(key, value)| (key.to_owned(), value)).collect();
    if args.no_cache {
        options.insert("no-cache".to_owned(), String::new());
    }
    for arg in proxies.iter().chain(&args.build_arg) {
        let (name, value) = match arg.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            // Without a value, the argument is read from the environment.
            None => (arg.as_str(), variable(arg)),
        };
        options.extend(value.map(|value| (format!("build-arg:{name}"), value)));
    }
    for (name, value) in list::pairs(&args.label) {
        options.insert(format!("label:{name}"), value);
    }
    Ok(options)
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Each is `IMAGE` or `type=registry,ref=IMAGE`.
fn caches(given: &[String]) -> Result<String> {
    let mut all = Vec::new();
    for text in given {
        let images = if text.contains('=') {
            let image = text.split(',').find_map(|field| field.strip_prefix("ref="));
            image.ok_or_else(|| {
                CliError::Usage(format!(
                    "invalid value {text:?} for --cache-from: expected an image, or type=registry,ref=IMAGE"
                ))
            })?
        } else {
            text
        };
        let images = images.split(',');
        all.extend(images.map(|image| json!({"Type": "registry", "Attrs": {"ref": image}})));
    }
    Ok(text(
        Some(all).filter(|all| !all.is_empty()).map(Value::Array),
    ))
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn options(line: &str) -> Result<Vec<String>> {
        let command = BuildArgs::augment_args(clap::Command::new("build"));
        let args = BuildArgs::from_arg_matches(&command.get_matches_from(line.split(' ')));
        let variable = |name: &str| (name == "SET").then(|| "1".to_owned());
        let options = of(&args.unwrap(), &["A=proxy".to_owned()], variable)?;
        let mut lines: Vec<_> = options.iter().map(|(k, v)| format!("{k}={v}")).collect();
        lines.sort();
        Ok(lines)
    }

    #[test]
    fn flags_become_options() {
        assert_eq!(options("build .").unwrap(), ["build-arg:A=proxy"]);
        let line = "build --build-arg A= --build-arg SET --build-arg UNSET --no-cache --no-cache-filter a -m 1k \
                    --ulimit nofile=1:2 --label l --cache-from type=registry,ref=r:1 --network none .";
        assert_eq!(
            options(line).unwrap(),
            [
                "build-arg:A=",
                "build-arg:SET=1",
                r#"cache-imports=[{"Attrs":{"ref":"r:1"},"Type":"registry"}]"#,
                "force-network-mode=none",
                "label:l=",
                "memory=1024",
                "no-cache=",
                "ulimit=nofile=1:2",
            ]
        );
        let error = options("build --cache-from type=gha .").unwrap_err();
        assert!(error.to_string().contains("--cache-from"), "{error}");
    }
}
