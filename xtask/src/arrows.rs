//! The arrows of ARCHITECTURE.md, held by what each manifest depends on.

use std::{collections::BTreeMap, process::Command};

use anyhow::{Context, bail};
use serde_json::Value;

/// Leaves that every crate may use.
const LEAVES: [&str; 6] = [
    "shoal-backoff",
    "shoal-fs",
    "shoal-go-json",
    "shoal-http",
    "shoal-image-name",
    "shoal-tls",
];

/// Compiles source files of other crates, and so needs their external dependencies.
const FUZZ: &str = "shoal-fuzz";

/// Each crate, and the crates of the workspace that it may know.
const MAY_KNOW: &[(&str, &[&str])] = &[
    ("shoal-types", &[]),
    ("shoal-backoff", &[]),
    ("shoal-fs", &[]),
    ("shoal-go-json", &[]),
    ("shoal-http", &[]),
    ("shoal-image-name", &[]),
    ("shoal-tls", &[]),
    ("shoal-transport", &["shoal-types"]),
    ("shoal-state", &["shoal-types"]),
    (
        "shoal-raft-store",
        &["shoal-state", "shoal-transport", "shoal-types"],
    ),
    (
        "shoal-manager",
        &[
            "shoal-acme",
            "shoal-api-types",
            "shoal-forge",
            "shoal-measure",
            "shoal-raft-store",
            "shoal-transport",
            "shoal-types",
        ],
    ),
    ("shoal-membership", &["shoal-types"]),
    ("shoal-runtime", &["shoal-process"]),
    ("shoal-image", &["shoal-process"]),
    ("shoal-process", &[]),
    ("shoal-machine", &[]),
    ("shoal-measure", &[]),
    ("shoal-router", &["shoal-measure", "shoal-process"]),
    ("shoal-storage", &["shoal-types"]),
    ("shoal-acme", &["shoal-types"]),
    ("shoal-oidc", &["shoal-types"]),
    ("shoal-forge", &["shoal-types"]),
    ("shoal-network", &["shoal-process", "shoal-types"]),
    (
        "shoal-engine",
        &[
            "shoal-image",
            "shoal-network",
            "shoal-runtime",
            "shoal-storage",
            "shoal-types",
        ],
    ),
    ("shoal-build", &["shoal-engine", "shoal-types"]),
    (
        "shoal-buildkit",
        &["shoal-build", "shoal-engine", "shoal-types"],
    ),
    (
        "shoal-node-agent",
        &[
            "shoal-engine",
            "shoal-measure",
            "shoal-router",
            "shoal-storage",
            "shoal-transport",
            "shoal-types",
        ],
    ),
    ("shoal-api-types", &["shoal-types"]),
    (
        "shoal-web",
        &["shoal-api-types", "shoal-project", "shoal-types"],
    ),
    (
        "shoal-engine-api",
        &[
            "shoal-build",
            "shoal-buildkit",
            "shoal-api-types",
            "shoal-engine",
            "shoal-manager",
            "shoal-measure",
            "shoal-oidc",
            "shoal-project",
            "shoal-types",
            "shoal-web",
        ],
    ),
    (
        "shoal-compose",
        &["shoal-api-types", "shoal-image-name", "shoal-types"],
    ),
    (
        "shoal-project",
        &["shoal-api-types", "shoal-compose", "shoal-types"],
    ),
    (
        "shoal-commands",
        &[
            "shoal-project",
            "shoal-compose",
            "shoal-buildkit",
            "shoal-api-types",
            "shoal-image",
            "shoal-machine",
            "shoal-types",
            "shoal-web",
        ],
    ),
    (
        "shoal-daemon",
        &[
            "shoal-api-types",
            "shoal-build",
            "shoal-engine",
            "shoal-engine-api",
            "shoal-manager",
            "shoal-membership",
            "shoal-node-agent",
            "shoal-process",
            "shoal-transport",
            "shoal-types",
        ],
    ),
    (
        "shoal",
        &[
            "shoal-commands",
            "shoal-daemon",
            "shoal-engine",
            "shoal-oidc",
            "shoal-router",
            "shoal-runtime",
            "shoal-types",
        ],
    ),
    (
        "shoal-bench",
        &[
            "shoal-network",
            "shoal-runtime",
            "shoal-transport",
            "shoal-types",
        ],
    ),
    ("cluster-tests", &[]),
    (
        "simulation",
        &[
            "shoal-manager",
            "shoal-membership",
            "shoal-node-agent",
            "shoal-raft-store",
            "shoal-transport",
            "shoal-types",
        ],
    ),
    (FUZZ, &["shoal-state", "shoal-types"]),
    ("xtask", &[]),
    ("base2histogram", &[]),
];

/// The command line client must build without the crates that run containers, even through another crate's features.
const CLIENT: &str = "shoal-commands";
const NOT_IN_CLIENT: &[&str] = &["shoal-build", "shoal-engine", "shoal-runtime"];

/// Crates from outside that one crate alone may depend on.
const KNOWN_TO_ONE: &[(&str, &str)] = &[
    ("openraft", "shoal-raft-store"),
    ("bincode", "shoal-transport"),
    ("instant-acme", "shoal-acme"),
    ("openidconnect", "shoal-oidc"),
];

/// Fails with every arrow that points where it may not.
pub(crate) fn check() -> anyhow::Result<()> {
    let may_know: BTreeMap<&str, &[&str]> = MAY_KNOW.iter().copied().collect();
    let known_to_one: BTreeMap<&str, &str> = KNOWN_TO_ONE.iter().copied().collect();
    let mut wrong = Vec::new();
    for package in packages()? {
        let name = package["name"].as_str().context("a package has a name")?;
        let Some(allowed) = may_know.get(name) else {
            wrong.push(format!(
                "{name} is not in the crate map; say what it may know"
            ));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let other = dependency["name"].as_str().unwrap_or_default();
            let for_tests = dependency["kind"].as_str() == Some("dev");
            let is_allowed = allowed.contains(&other) || LEAVES.contains(&other) || for_tests;
            if may_know.contains_key(other) && !is_allowed {
                wrong.push(format!("{name} may not know {other}"));
            }
            if name != FUZZ && known_to_one.get(other).is_some_and(|only| *only != name) {
                wrong.push(format!(
                    "{other} is known to {} alone, not to {name}",
                    known_to_one[other]
                ));
            }
        }
    }
    let tree = format!("tree --locked --package {CLIENT} --edges normal,build --prefix none");
    let tree = cargo(&tree)?;
    for name in NOT_IN_CLIENT {
        if tree
            .lines()
            .any(|line| line.split(' ').next() == Some(name))
        {
            wrong.push(format!(
                "{CLIENT} may not depend on {name}, even indirectly"
            ));
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        bail!("arrows:\n  {}", wrong.join("\n  "))
    }
}

/// Runs cargo with space-separated arguments and returns its output.
fn cargo(args: &str) -> anyhow::Result<String> {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(program).args(args.split(' ')).output();
    let output = output.with_context(|| format!("failed to run cargo {args}"))?;
    if !output.status.success() {
        bail!("cargo {args}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn packages() -> anyhow::Result<Vec<Value>> {
    let metadata = cargo("metadata --no-deps --format-version 1 --locked")?;
    let mut metadata: Value =
        serde_json::from_str(&metadata).context("failed to parse cargo metadata")?;
    match metadata["packages"].take() {
        Value::Array(packages) => Ok(packages),
        _ => bail!("cargo metadata lists no packages"),
    }
}
