//! Checks a daemon's responses against `docs/openapi.json`.

mod client;
mod validate;

use cluster_tests::{Host, Webhook, line::shoal, wait_for};
use serde_json::json;

use self::client::Client;

const WEB: (&str, &str) = ("id", "shop_web");
const STACK: (&str, &str) = ("stack", "shop");

#[test]
fn every_endpoint_in_the_openapi_spec_responds_as_documented() {
    let host = &Host::local();
    let api = &mut Client::new(host);
    for flags in [
        "--name shop_web --label com.docker.stack.namespace=shop \
         --label shoal.route=shop.localhost:80 --mount src=data,dst=/data",
        "--name job --mode replicated-job --schedule @yearly",
    ] {
        shoal(
            host,
            &format!("service create --detach {flags} shoal/hello"),
        );
    }
    host.wait_running("shop_web", 1);

    services(host, api);
    status(api);
    routes(api);
    deployments(host, api);
    archives(api);
    alerts(host, api);
    following(host, api);
    backups(host, api);
    volume_homes(host, api);
    snapshots(host, api);
    access(api);
    team(api);

    api.assert_all_called();
}

fn services(host: &Host, api: &mut Client<'_>) {
    let usage = api.call("getServiceUsage", &[WEB]);
    let container = usage["Tasks"][0]["ContainerID"].as_str().unwrap();
    api.call("getContainerHistory", &[("id", container)]);
    api.call("searchLogs", &[STACK, ("tail", "1")]);
    api.call("getServiceHistory", &[WEB, ("period", "hour")]);
    api.call("runService", &[("id", "job")]);

    let version = host.api("GET", "/services/shop_web", None)["Version"]["Index"].to_string();
    let no_login = ("X-Registry-Auth", "e30=");
    api.call("setRegistryAuth", &[WEB, ("version", &version), no_login]);

    shoal(host, "tag shoal/hello mine");
    let node = shoal(host, "node ls --quiet");
    api.call("shareImage", &[("name", "mine"), ("from", node.trim())]);
    api.call("listImageCopies", &[WEB]);
    let only_node = api.attempt("retireNode", &[("id", node.trim())], b"{}");
    assert!(only_node.unwrap_err().to_string().contains("no quorum"));
    api.call("getBalancePlan", &[]);
    let task = shoal(host, &format!("service ps --quiet {}", WEB.1));
    let task = ("id", task.lines().next().unwrap());
    let refused = api.attempt("moveTask", &[task, ("node", node.trim())], b"");
    assert!(refused.unwrap_err().to_string().contains("cannot move"));

    let job = api.send_json("createOneOff", &[("id", "job")], json!({}));
    shoal(host, &format!("service rm {}", job["ID"].as_str().unwrap()));
    for id in ["startOneOff", "forwardPorts"] {
        api.attempt(id, &[("id", container)], &[]).unwrap_err();
    }

    let missing = api.attempt("getServiceUsage", &[("id", "none")], &[]);
    assert_eq!(missing.unwrap_err()["object"]["kind"], "service");
}

fn status(api: &mut Client<'_>) {
    for id in ["getHealth", "getMetrics", "diagnoseNode", "resetClock"] {
        api.call(id, &[]);
    }
    api.call("listProblems", &[STACK]);
    let tables = "problems,stacks,services,tasks,nodes,routes,volumes,runs";
    api.call("getOverview", &[("tables", tables)]);
}

fn routes(api: &mut Client<'_>) {
    api.call("listRoutes", &[]);
    api.call("retryCertificate", &[("host", "shop.localhost")]);
    api.call("getRouterLogs", &[("tail", "1")]);

    let shop = ("name", "shop");
    api.send_json(
        "startMaintenance",
        &[shop],
        json!({"Allow": ["192.0.2.0/24"]}),
    );
    assert_eq!(
        api.call("getOverview", &[])["Maintenance"][0]["Stack"],
        "shop"
    );
    assert_eq!(api.call("endMaintenance", &[shop])["WasOn"], true);
    api.call("getStackResponses", &[shop]);
    api.call("getStackRequests", &[shop]);
    api.call("getUsage", &[]);
    api.send_json("checkStack", &[shop], json!({"Pages": true}));
    api.send_json("acceptLosses", &[shop], json!({"Learn": true}));
    api.call("getImageTraits", &[("image", "mine")]);

    // The version changes when the leader creates the CA for local names.
    let update = || {
        let router = api.call("getRouter", &[]);
        let version = router["Version"]["Index"].to_string();
        let spec = router["Spec"].to_string();
        api.attempt("updateRouter", &[("version", &version)], spec.as_bytes())
    };
    wait_for("the router's update", update, Result::is_ok).unwrap();
}

fn deployments(host: &Host, api: &mut Client<'_>) {
    for task in [
        json!({}),
        json!({"ContainerSpec": {"Image": "shoal/hello"}}),
    ] {
        let check = json!({"Services": [{"Spec": {"Name": "new", "TaskTemplate": task}}]});
        api.send_json("checkDeployment", &[("hostPaths", "true")], check);
    }
    api.send_json("checkHostPaths", &[], json!({"Paths": [host.path("none")]}));

    let created = api.send_json("createLease", &[], json!({"Name": "shop"}));
    let lease = ("id", created["ID"].as_str().unwrap());
    api.send_json("abortTasks", &[("name", "shop")], json!({}));
    api.call("renewLease", &[lease]);
    assert!(api.call("listDeployments", &[STACK])["Lease"].is_object());
    let held = [WEB, ("X-Shoal-Lease", lease.1)];
    api.send_json("holdService", &held, json!({"cause": "stopped"}));
    api.call("releaseService", &held);
    host.wait_running(WEB.1, 1);

    let outcome = json!({"Outcome": "deployed", "Services": ["shop_web"]});
    api.send_json("releaseLease", &[lease], outcome);
    let name = [("name", "shop")];
    let refusal = api.attempt("cancelDeployment", &name, b"{}").unwrap_err();
    assert!(
        refusal.to_string().contains("no deployment is changing"),
        "{refusal}"
    );

    let file = host.path("promoted.yaml");
    std::fs::write(
        &file,
        "services: {web: {image: shoal/hello, deploy: {replicas: 0}}}",
    )
    .unwrap();
    host.shoal(&["deploy", "--yes", "-p", "promoted", "-f", &file]);
    assert_eq!(
        api.call("inspectPromotion", &[("name", "promoted")])["number"],
        1
    );
    host.shoal(&["stack", "rm", "promoted"]);

    for id in ["checkVariables", "updateVariables"] {
        let change = json!({"Spec": {"Name": "A", "Plain": true}, "Value": "1"});
        api.send_json(id, &[STACK], json!({"Changes": [change]}));
    }
    assert_eq!(api.call("listVariables", &[STACK])[0]["Value"], "1");

    for id in [
        "planStackExpiry",
        "checkStackImages",
        "removeStack",
        "getStackRemoval",
    ] {
        api.call(id, &[("name", "preview")]);
    }
    api.call("listStacks", &[]);
    api.send_json("setApiAccess", &[], json!({"Port": 0}));
    api.call("getApiAccess", &[]);
    assert!(api.call("listDeployments", &[STACK])["Records"][0].is_object());
    assert!(api.call("getDeploymentHistory", &[STACK])["Entries"][0].is_object());
}

fn archives(api: &mut Client<'_>) {
    let copy = ("name", "copy");
    api.call("exportVolume", &[("name", "data")]);
    let archive = api.last_response();
    api.send("importVolume", &[copy], &archive);
    api.call(
        "copyVolume",
        &[copy, ("to", "twin_copy"), ("stack", "twin")],
    );

    api.call("exportVolume", &[copy, ("idle", "true")]);
    let archive = api.last_response();
    let merged = api.send("mergeVolume", &[copy, ("dryRun", "true")], &archive);
    let digest = ("digest", merged["Digest"].as_str().unwrap());
    api.call("setVolumeAside", &[copy, digest]);

    let origin = ("origin", "old");
    api.call("receiveVolume", &[("name", "new"), origin]);
    let refusal = api.attempt("receiveVolume", &[("name", "data"), origin], &[]);
    assert!(
        refusal
            .unwrap_err()
            .to_string()
            .contains("never overwritten")
    );

    api.send("storeProjectFiles", &[STACK, digest], &archive);
    api.call("findProjectFiles", &[STACK, digest]);
    let parts = json!([digest.1, digest.1]).to_string();
    api.send("findMissingParts", &[STACK, digest], parts.as_bytes());
}

fn backups(host: &Host, api: &mut Client<'_>) {
    let name = [("name", "_cluster")];
    std::fs::create_dir(host.path("backups")).unwrap();
    let setup = json!({"Address": host.path("backups"), "Key": "0".repeat(64), "Marker": "a1"});
    api.send_json("prepareBackups", &[], setup.clone());
    api.send_json("enableBackups", &[], setup);
    api.send_json(
        "setBackupRules",
        &[],
        json!({"Names": ["job"], "Include": false}),
    );

    api.send_json("runBackups", &[], json!({"Names": ["_cluster"]}));
    let overview = || api.call("getBackupOverview", &[]).to_string();
    wait_for("the backup", overview, |text| text.contains("LastID"));
    api.call("disableBackups", &[]);
    let target = json!({"address": host.path("backups"), "marker": "a1"});
    let file = json!({"version": 1, "target": target, "key": "0".repeat(64)});
    let request = json!({"RecoveryFile": file.to_string()}).to_string();
    let refusal = api
        .attempt("recoverSwarm", &[], request.as_bytes())
        .unwrap_err();
    assert!(refusal.to_string().contains("in use"), "{refusal}");

    api.call("listBackups", &name);
    api.call("verifyBackup", &name);
    api.send_json("removeBackups", &name, json!({"All": true}));
}

fn alerts(host: &Host, api: &mut Client<'_>) {
    let receiver = Webhook::start(host.network()).unwrap();
    let url = format!("http://127.0.0.1:{}/hook", receiver.port());

    api.send_json("createAlert", &[], json!({"Name": "hook", "URL": url}));
    api.call("testAlert", &[("id", "hook")]);
    api.call("listAlerts", &[]);
    api.call("removeAlert", &[("id", "hook")]);
}

fn following(host: &Host, api: &mut Client<'_>) {
    let git = cluster_tests::GitServer::start(host.network(), "127.0.0.1");
    git.push("Start without a project");
    let (name, request) = ([("name", "followed")], json!({"Source": git.url()}));

    let keys = api.send_json("getFollowKeys", &name, request.clone());
    git.authorize(keys["DeployKey"].as_str().unwrap());
    api.send_json("planFollow", &name, request.clone());
    api.send_json("followRepository", &name, request);
    api.send_json("syncProject", &name, json!({}));
    api.call("planSync", &name);
    api.call("getFollowStatus", &name);
    api.call("unfollowRepository", &name);

    // This server is no forge.
    let url = format!(
        "http://127.0.0.1:{}",
        Webhook::start(host.network()).unwrap().port()
    );
    let forge = json!({"URL": url, "Token": "token", "Insecure": true}).to_string();
    api.attempt("addForge", &[], forge.as_bytes()).unwrap_err();
    assert_eq!(api.call("listForges", &[]), json!([]));
    api.attempt("removeForge", &[("url", &url)], b"")
        .unwrap_err();

    let login = [
        name[0],
        ("registry", "registry.test"),
        ("X-Registry-Auth", "eyJ1c2VybmFtZSI6Im1lIn0="),
    ];
    api.call("storeProjectLogin", &login);
    api.call("removeProjectLogin", &login[..2]);
}

fn volume_homes(host: &Host, api: &mut Client<'_>) {
    let data = ("name", "data");
    api.call("listSwarmVolumes", &[]);
    api.call("gatherVolume", &[data, ("dryRun", "true")]);

    let volume = api.call("getSwarmVolume", &[data]);
    let home = ("node", volume["Home"]["ID"].as_str().unwrap());
    api.call("setVolumeHome", &[data, home]);
    // A successful move needs a second node, and its response has no body.
    api.attempt("moveVolume", &[data, home], &[]).unwrap_err();
    api.attempt("failOverVolume", &[data], &[]).unwrap_err();

    shoal(host, "service scale --detach shop_web=0");
    api.call("releaseVolume", &[data]);
}

fn snapshots(host: &Host, api: &mut Client<'_>) {
    let stack = "com.docker.stack.namespace=safe";
    let mount = "src=safe,dst=/data,volume-label=shoal.protect=true";
    shoal(
        host,
        &format!("service create --detach --name safe --label {stack} --mount {mount} shoal/hello"),
    );
    host.wait_running("safe", 1);

    let (safe, copy) = (("name", "safe"), ("name", "restored"));
    api.send_json("createSnapshot", &[safe], json!({"Name": "one"}));
    api.call("listSnapshots", &[safe]);
    api.send_json(
        "restoreVolume",
        &[safe],
        json!({"From": "one", "As": "restored"}),
    );
    let status = || api.call("getRestore", &[copy]);
    wait_for("the restore", status, |status| status["Phase"].is_null());

    api.attempt("cancelRestore", &[copy], &[]).unwrap_err();
    api.call("removeSnapshot", &[safe, ("snapshot", "one")]);

    let fork = ("name", "fork");
    api.send_json("createFork", &[fork], json!({"Source": safe.1}));
    let status = || api.call("getFork", &[fork]);
    wait_for("the fork", status, |status| status["Ready"] == true);
    api.call("renewFork", &[fork]);
    api.call("removeStack", &[fork]);

    let point = api.call("createRestorePoint", &[safe]);
    api.call("listRestorePoints", &[safe]);
    api.send_json("restoreProject", &[safe], json!({"Point": point["ID"]}));
    let status = || api.call("getProjectRestore", &[safe]);
    wait_for("the restore", status, |status| status["Phase"].is_null());
    let undo = api.send_json("copyProjectData", &[safe], json!({}));
    wait_for(
        "the undo",
        || api.call("getProjectRestore", &[safe]),
        |status| status["ID"] == undo["ID"] && status["Phase"].is_null(),
    );
    api.attempt("cancelProjectRestore", &[safe], &[])
        .unwrap_err();
}

fn access(api: &mut Client<'_>) {
    api.send_json("createToken", &[], json!({"Name": "ci", "Role": "read"}));
    for id in ["getIdentity", "getApiAuthority", "listTokens"] {
        api.call(id, &[]);
    }
    api.call("removeToken", &[("id", "ci")]);
    api.call("listAuditEntries", &[("tail", "100")]);
}

fn team(api: &mut Client<'_>) {
    api.send_json("setPage", &[], json!({"Host": "page.localhost"}));
    for id in ["checkMember", "addMember"] {
        api.send_json(id, &[], json!({"Name": "group:ops", "Role": "read"}));
    }
    api.call("getTeam", &[]);
    api.call("getOverview", &[("tables", "stacks"), ("details", "true")]);
    for id in ["getMemberRemoval", "removeMember"] {
        api.call(id, &[("name", "group:ops")]);
    }

    // These need a provider or a token, which the tests in `access::team` have.
    let provider = json!({"Issuer": "", "ClientID": ""}).to_string();
    for id in ["setProvider", "createLogin", "endLogin"] {
        api.attempt(id, &[], provider.as_bytes()).unwrap_err();
    }
    for id in ["recordTokenUse", "removeProvider", "removePage"] {
        api.call(id, &[]);
    }
}
