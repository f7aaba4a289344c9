//! `shoal info`.

use serde_json::{Value, json};

use super::{FormatArgs, no_json};
use crate::{
    api::Request,
    error::Result,
    inspect,
    json::{number, text},
    output::{self, human},
    session::Session,
};

pub(crate) async fn info(session: &Session, args: &FormatArgs) -> Result {
    let server = session.api.bytes(Request::get(&["info"])).await;
    if !args.format.is_empty() {
        let server = String::from_utf8_lossy(&server?).into_owned();
        return match &*args.format {
            "json" => output::line(server.trim()),
            format => {
                let info = serde_json::from_str(&server).map_err(no_json)?;
                let template = inspect::parse(format)?;
                output::line(inspect::fill_with(&template, &info, info_fields())?)
            }
        };
    }
    output::line(format!(
        "Client: Shoal\n Version:    {}\n Context:    default\n Debug Mode: false\n\nServer:",
        env!("CARGO_PKG_VERSION")
    ))?;
    let info: Value = serde_json::from_slice(&server?).map_err(no_json)?;
    output::write(info_page(&info))?;
    output::warnings(&info);
    Ok(())
}

/// Fields of `info` that may be left out, and what Docker's client adds to it.
pub(super) fn info_fields() -> Value {
    json!({
        "CgroupVersion": "", "DefaultAddressPools": [], "ProductLicense": "", "SystemStatus": [], "Warnings": [],
        "Swarm": {"NodeID": "", "NodeAddr": "", "Error": "", "RemoteManagers": [], "Nodes": 0, "Managers": 0,
            "Cluster": null, "Warnings": []},
        "ServerErrors": [], "ClientErrors": [],
        "ClientInfo": {"Debug": false, "Context": "default", "Plugins": [], "Warnings": [],
            "Version": env!("CARGO_PKG_VERSION")},
    })
}

/// Those that need no certificate, and those that are asked first.
fn registries(config: &Value) -> [(&'static str, Vec<&str>); 2] {
    let list = |key: &str| {
        config[key]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
    };
    let known = config["IndexConfigs"].as_object().into_iter().flatten();
    let hosts = known
        .filter(|(_, index)| index["Secure"] == false)
        .map(|(name, _)| name.as_str());
    [
        (
            " Insecure Registries:",
            hosts.chain(list("InsecureRegistryCIDRs")).collect(),
        ),
        (" Registry Mirrors:", list("Mirrors").collect()),
    ]
}

fn info_page(info: &Value) -> String {
    let mut page = String::new();
    let mut line = |title: &str, value: String| {
        page.push_str(&format!("{title} {value}"));
        page.truncate(page.trim_end_matches(' ').len());
        page.push('\n');
    };
    let count = |key: &str| info[key].as_i64().unwrap_or(0).to_string();
    let words = |value: &Value| {
        let all: Vec<&str> = value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        all.join(" ")
    };
    line(" Containers:", count("Containers"));
    line("  Running:", count("ContainersRunning"));
    line("  Paused:", count("ContainersPaused"));
    line("  Stopped:", count("ContainersStopped"));
    line(" Images:", count("Images"));
    let optional = [
        (" Server Version:", "ServerVersion"),
        (" Storage Driver:", "Driver"),
    ];
    for (title, key) in optional {
        if !text(info, &format!("/{key}")).is_empty() {
            line(title, info[key].as_str().unwrap_or("").to_owned());
        }
    }
    for pair in info["DriverStatus"].as_array().into_iter().flatten() {
        line(
            &format!("  {}:", text(pair, "/0")),
            text(pair, "/1").to_owned(),
        );
    }
    let optional = [
        (" Logging Driver:", "LoggingDriver"),
        (" Cgroup Driver:", "CgroupDriver"),
        (" Cgroup Version:", "CgroupVersion"),
    ];
    for (title, key) in optional {
        if !text(info, &format!("/{key}")).is_empty() {
            line(title, info[key].as_str().unwrap_or("").to_owned());
        }
    }
    line(" Plugins:", String::new());
    for kind in ["Volume", "Network", "Log"] {
        line(&format!("  {kind}:"), words(&info["Plugins"][kind]));
    }
    let swarm = &info["Swarm"];
    line(" Swarm:", text(swarm, "/LocalNodeState").to_owned());
    if !matches!(text(swarm, "/LocalNodeState"), "inactive" | "locked" | "") {
        line("  NodeID:", text(swarm, "/NodeID").to_owned());
        if !text(swarm, "/Error").is_empty() {
            line("  Error:", text(swarm, "/Error").to_owned());
        }
        let manager = swarm["ControlAvailable"] == true;
        line("  Is Manager:", manager.to_string());
        let cluster = &swarm["Cluster"];
        if manager && cluster.is_object() {
            line("  ClusterID:", text(cluster, "/ID").to_owned());
            line("  Managers:", number(swarm, "/Managers").to_string());
            line("  Nodes:", number(swarm, "/Nodes").to_string());
            let pools = words(&cluster["DefaultAddrPool"]);
            if !pools.is_empty() {
                line("  Default Address Pool:", pools);
                line("  SubnetSize:", number(cluster, "/SubnetSize").to_string());
            }
            line(
                "  Data Path Port:",
                number(cluster, "/DataPathPort").to_string(),
            );
        }
        if manager && cluster.is_object() {
            let kept = number(cluster, "/Spec/Orchestration/TaskHistoryRetentionLimit");
            line("  Orchestration:", String::new());
            line("   Task History Retention Limit:", kept.to_string());
        }
        let heartbeat = number(cluster, "/Spec/Dispatcher/HeartbeatPeriod");
        if manager && heartbeat > 0 {
            line("  Dispatcher:", String::new());
            let seconds = i64::try_from(heartbeat / 1_000_000_000).unwrap_or(i64::MAX);
            line("   Heartbeat Period:", human::duration(seconds));
        }
        if manager && cluster.is_object() {
            let life = number(cluster, "/Spec/CAConfig/NodeCertExpiry") / 1_000_000_000;
            line("  CA Configuration:", String::new());
            line(
                "   Expiry Duration:",
                human::duration(i64::try_from(life).unwrap_or(i64::MAX)),
            );
            let is_locked = cluster["Spec"]["EncryptionConfig"]["AutoLockManagers"] == true;
            line("  Autolock Managers:", is_locked.to_string());
        }
        line("  Node Address:", text(swarm, "/NodeAddr").to_owned());
        let managers: Vec<String> = swarm["RemoteManagers"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|peer| text(peer, "/Addr").to_owned())
            .collect();
        if !managers.is_empty() {
            line("  Manager Addresses:", String::new());
        }
        for address in managers {
            line("  ", address);
        }
    }
    let runtimes = info["Runtimes"].as_object();
    let runtimes: Vec<&str> = runtimes
        .into_iter()
        .flatten()
        .map(|(name, _)| name.as_str())
        .collect();
    if !runtimes.is_empty() {
        line(" Runtimes:", runtimes.join(" "));
        line(
            " Default Runtime:",
            text(info, "/DefaultRuntime").to_owned(),
        );
    }
    let optional = [
        (" Kernel Version:", "KernelVersion"),
        (" Operating System:", "OperatingSystem"),
        (" OSType:", "OSType"),
        (" Architecture:", "Architecture"),
    ];
    for (title, key) in optional {
        if !text(info, &format!("/{key}")).is_empty() {
            line(title, info[key].as_str().unwrap_or("").to_owned());
        }
    }
    line(" CPUs:", count("NCPU"));
    line(
        " Total Memory:",
        human::binary_size(info["MemTotal"].as_f64().unwrap_or(0.0)),
    );
    for (title, key) in [
        (" Name:", "Name"),
        (" ID:", "ID"),
        (" Docker Root Dir:", "DockerRootDir"),
    ] {
        line(title, info[key].as_str().unwrap_or("").to_owned());
    }
    line(" Debug Mode:", (info["Debug"] == true).to_string());
    let labels = info["Labels"]
        .as_array()
        .filter(|labels| !labels.is_empty());
    if let Some(labels) = labels {
        line(" Labels:", String::new());
        for label in labels {
            line(" ", format!(" {}", label.as_str().unwrap_or("")));
        }
    }
    line(
        " Experimental:",
        (info["ExperimentalBuild"] == true).to_string(),
    );
    for (title, names) in registries(&info["RegistryConfig"]) {
        if !names.is_empty() {
            line(title, String::new());
        }
        for name in names {
            line(" ", name.to_owned());
        }
    }
    line(
        " Live Restore Enabled:",
        (info["LiveRestoreEnabled"] == true).to_string(),
    );
    page.push('\n');
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_can_be_checked() {
        let page = info_page(&json!({
            "RegistryConfig": {"IndexConfigs": {"docker.io": {"Secure": true}, "reg:5000": {"Secure": false}},
                "InsecureRegistryCIDRs": ["127.0.0.0/8"], "Mirrors": null},
            "Swarm": {"LocalNodeState": "active", "ControlAvailable": true, "Cluster": {"Spec": {
                "Orchestration": {"TaskHistoryRetentionLimit": 7}, "EncryptionConfig": {"AutoLockManagers": true}}}},
        }));
        for lines in [
            " Insecure Registries:\n  reg:5000\n  127.0.0.0/8\n Live",
            "Retention Limit: 7\n",
            "Autolock Managers: true\n",
        ] {
            assert!(page.contains(lines), "{page}");
        }
    }
}
