//! Converts the flags of `shoal build` to options of BuildKit's Dockerfile frontend.

use std::collections::HashMap;

use shoal_buildkit::protocol::LINT_REQUEST;

use super::BuildArgs;
use crate::opts::{Bytes, list};

/// Returns all options except those that locate files. `proxies` are `NAME=value`, and `variable` reads the environment.
pub(super) fn of(
    args: &BuildArgs,
    proxies: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> HashMap<String, String> {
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
    options
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn options(line: &str) -> Vec<String> {
        let command = BuildArgs::augment_args(clap::Command::new("build"));
        let args = BuildArgs::from_arg_matches(&command.get_matches_from(line.split(' ')));
        let variable = |name: &str| (name == "SET").then(|| "1".to_owned());
        let options = of(&args.unwrap(), &["A=proxy".to_owned()], variable);
        let mut lines: Vec<_> = options.iter().map(|(k, v)| format!("{k}={v}")).collect();
        lines.sort();
        lines
    }

    #[test]
    fn flags_become_options() {
        assert_eq!(options("build ."), ["build-arg:A=proxy"]);
        let line = "build --build-arg A= --build-arg SET --build-arg UNSET --no-cache --no-cache-filter a -m 1k \
                    --ulimit nofile=1:2 --label l --platform a --platform b --network none .";
        assert_eq!(
            options(line),
            [
                "build-arg:A=",
                "build-arg:SET=1",
                "force-network-mode=none",
                "label:l=",
                "memory=1024",
                "no-cache=",
                "platform=a,b",
                "ulimit=nofile=1:2",
            ]
        );
    }
}
