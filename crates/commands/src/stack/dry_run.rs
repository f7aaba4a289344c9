//! Asks the daemon whether it would accept a deployment, before anything is created.

use serde_json::{Value, json};

use super::{
    compose::{Loaded, Project},
    convert::{NAMESPACE, Stack},
    plan::{Existing, references},
    wanted::{Wanted, key_of},
};
use crate::{
    api::{Api, Request},
    error::{CliError, Result},
    json::text,
};

/// Fails with everything that the daemon would refuse, each with its line.
pub(super) async fn check(
    api: &Api,
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    requests: Vec<Value>,
) -> Result {
    for body in requests {
        let problems = match api
            .list(Request::post(&["swarm", "check"]).json(&body))
            .await
        {
            // Docker and older releases lack the route. The deployment itself then reports what they refuse.
            Err(CliError::Refused {
                status: 404 | 405 | 501,
                ..
            }) => return Ok(()),
            // The services are too large for one request; the deployment sends them one by one.
            Err(CliError::Refused { status: 413, .. }) if body.get("Services").is_some() => {
                continue;
            }
            problems => problems?,
        };
        for problem in &problems {
            let kind = text(problem, "/Kind").to_lowercase();
            let key = key(&loaded.project, stack, &kind, text(problem, "/Name"));
            let message = text(problem, "/Message");
            let mut path = vec![kind.as_str(), key.as_str()];
            let field = text(problem, "/Field");
            path.extend(key_of(field).split('.').filter(|part| !part.is_empty()));
            loaded.report.problem(&path, message);
        }
    }
    loaded.report.check()
}

/// Returns the request bodies that describe the deployment. Each secret and config has its own, because a body is limited in size.
pub(super) fn requests(
    wanted: &Wanted,
    existing: &Existing,
    stack: &Stack<'_>,
    prunes: bool,
) -> Vec<Value> {
    let is_new = |new: &&Value| {
        let mut old = existing.networks.iter();
        !old.any(|old| old["Name"] == new["Name"] && old["Labels"][NAMESPACE] == stack.0)
    };
    let networks: Vec<&Value> = wanted.networks.iter().filter(is_new).collect();
    let is_pruned = |old: &&Value| {
        let mut new = wanted.services.iter();
        prunes && !new.any(|new| new.spec["Name"] == old["Spec"]["Name"])
    };
    let removed = existing.services.iter().filter(is_pruned);
    let removed: Vec<&Value> = removed.map(|old| &old["ID"]).collect();
    let services = wanted.services.iter().map(|service| {
        let mut spec = service.spec.clone();
        let container = &mut spec["TaskTemplate"]["ContainerSpec"];
        container["Secrets"] = references(&service.secrets, "SecretName");
        container["Configs"] = references(&service.configs, "ConfigName");
        let mut old = existing.services.iter();
        let old = old.find(|old| old["Spec"]["Name"] == spec["Name"]);
        json!({"ID": old.map(|old| &old["ID"]), "Spec": spec})
    });
    let services: Vec<Value> = services.collect();
    let secrets = wanted.secrets.iter().map(|spec| json!({"Secrets": [spec]}));
    let configs = wanted.configs.iter().map(|spec| json!({"Configs": [spec]}));
    let rest = json!({"Remove": removed, "Networks": networks, "Services": services});
    secrets.chain(configs).chain([rest]).collect()
}

/// Returns the key in the Compose file of the object that is called `name` in the cluster.
fn key(project: &Project, stack: &Stack<'_>, kind: &str, name: &str) -> String {
    let files = match kind {
        "secrets" => Some(&project.secrets.0),
        "configs" => Some(&project.configs.0),
        _ => None,
    };
    let files = files.into_iter().flatten().map(|(key, o)| (key, &o.name));
    let networks = project.networks.0.iter().filter(|_| kind == "networks");
    let mut named = files.chain(networks.map(|(key, o)| (key, &o.name)));
    match named.find(|(_, given)| *given == name) {
        Some((key, _)) => key.clone(),
        None => name
            .strip_prefix(&stack.scope(""))
            .unwrap_or(name)
            .to_owned(),
    }
}
