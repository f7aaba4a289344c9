//! `shoal info`.

use std::fmt::Display;

use serde_json::{Value, json};
use shoal_api_types::wire::{ClusterInfo, Info, LocalNodeState, SwarmInfo};
use shoal_project::text::human;

use crate::{error::Result, inspect, output, session::Session};

pub(crate) async fn info(session: &Session, format: &str) -> Result {
    if !format.is_empty() {
        return inspect::print_formatted(
            &session.api.info().raw().await?,
            format,
            info_fields(&session.context),
        );
    }
    // The client's section is shown even if the daemon is unreachable.
    output::line(format!(
        "Client: Shoal\n Version:    {}\n Context:    {}\n Debug Mode: false\n\nServer:",
        env!("CARGO_PKG_VERSION"),
        session.context
    ))?;
    let info = session.api.info().await?;
    output::write(info_page(&info))?;
    output::warnings(info.warnings);
    Ok(())
}

/// The fields that the daemon may omit, and those that Docker's client adds.
pub(super) fn info_fields(context: &str) -> Value {
    json!({
        "CgroupVersion": "", "DefaultAddressPools": [], "ProductLicense": "", "SystemStatus": [], "Warnings": [],
        "Swarm": {"NodeID": "", "NodeAddr": "", "Error": "", "RemoteManagers": [], "Nodes": 0, "Managers": 0,
            "Cluster": null, "Warnings": []},
        "ServerErrors": [], "ClientErrors": [],
        "ClientInfo": {"Debug": false, "Context": context, "Plugins": [], "Warnings": [],
            "Version": env!("CARGO_PKG_VERSION")},
    })
}

#[derive(Default)]
struct Page(String);

impl Page {
    fn line(&mut self, title: &str, value: impl Display) {
        self.0
            .push_str(format!("{title} {value}").trim_end_matches(' '));
        self.0.push('\n');
    }

    fn optional(&mut self, title: &str, value: &str) {
        if !value.is_empty() {
            self.line(title, value);
        }
    }

    /// Adds a title and one indented line per item, unless there are no items.
    fn list<'a>(&mut self, title: &str, indent: &str, items: impl IntoIterator<Item = &'a String>) {
        for (index, item) in items.into_iter().enumerate() {
            if index == 0 {
                self.line(title, "");
            }
            self.line(indent, item);
        }
    }
}

fn info_page(info: &Info) -> String {
    let mut page = Page::default();
    page.line(" Containers:", info.containers);
    page.line("  Running:", info.containers_running);
    page.line("  Paused:", info.containers_paused);
    page.line("  Stopped:", info.containers_stopped);
    page.line(" Images:", info.images);
    page.optional(" Server Version:", &info.server_version);
    page.optional(" Storage Driver:", &info.driver);
    for [name, value] in &info.driver_status {
        page.line(&format!("  {name}:"), value);
    }
    page.optional(" Logging Driver:", &info.logging_driver);
    page.optional(" Cgroup Driver:", &info.cgroup_driver);
    page.optional(" Cgroup Version:", &info.cgroup_version);
    page.line(" Plugins:", "");
    page.line("  Volume:", info.plugins.volume.join(" "));
    page.line("  Network:", info.plugins.network.join(" "));
    page.line("  Log:", info.plugins.log.join(" "));
    swarm(&mut page, &info.swarm);
    if !info.runtimes.is_empty() {
        let names: Vec<&str> = info.runtimes.keys().map(String::as_str).collect();
        page.line(" Runtimes:", names.join(" "));
        page.line(" Default Runtime:", &info.default_runtime);
    }
    page.optional(" Kernel Version:", &info.kernel_version);
    page.optional(" Operating System:", &info.operating_system);
    page.optional(" OSType:", &info.os_type);
    page.optional(" Architecture:", &info.architecture);
    page.line(" CPUs:", info.n_cpu);
    page.line(" Total Memory:", human::binary_size(info.mem_total));
    page.line(" Name:", &info.name);
    page.line(" ID:", &info.id);
    page.line(" Docker Root Dir:", &info.docker_root_dir);
    page.line(" Debug Mode:", info.debug);
    page.list(" Labels:", "  ", &info.labels);
    page.line(" Experimental:", info.experimental_build);
    let registries = &info.registry_config;
    let insecure = registries
        .index_configs
        .iter()
        .filter(|(_, index)| !index.secure)
        .map(|(name, _)| name);
    page.list(
        " Insecure Registries:",
        " ",
        insecure.chain(&registries.insecure_registry_cidrs),
    );
    page.list(
        " Registry Mirrors:",
        " ",
        registries.mirrors.iter().flatten(),
    );
    page.line(" Live Restore Enabled:", info.live_restore_enabled);
    page.0 + "\n"
}

fn swarm(page: &mut Page, swarm: &SwarmInfo) {
    page.line(" Swarm:", &swarm.local_node_state);
    if matches!(
        swarm.local_node_state,
        LocalNodeState::Inactive | LocalNodeState::Locked | LocalNodeState::Unset
    ) {
        return;
    }
    page.line("  NodeID:", &swarm.node_id);
    page.optional("  Error:", &swarm.error);
    page.line("  Is Manager:", swarm.control_available);
    if let Some(info) = swarm.cluster.as_ref().filter(|_| swarm.control_available) {
        page.line("  ClusterID:", &info.id);
        page.line("  Managers:", swarm.managers);
        page.line("  Nodes:", swarm.nodes);
        cluster(page, info);
    }
    page.line("  Node Address:", &swarm.node_addr);
    let managers = swarm.remote_managers.iter().flatten();
    page.list(
        "  Manager Addresses:",
        "  ",
        managers.map(|peer| &peer.addr),
    );
}

fn cluster(page: &mut Page, cluster: &ClusterInfo) {
    let spec = &cluster.spec;
    let duration = |nanos: i64| human::duration(nanos / 1_000_000_000);
    if !cluster.default_addr_pool.is_empty() {
        page.line(
            "  Default Address Pool:",
            cluster.default_addr_pool.join(" "),
        );
        page.line("  SubnetSize:", cluster.subnet_size);
    }
    page.line("  Data Path Port:", cluster.data_path_port);
    page.line("  Orchestration:", "");
    let history = spec.orchestration.task_history_retention_limit;
    page.line("   Task History Retention Limit:", history.unwrap_or(0));
    if spec.dispatcher.heartbeat_period > 0 {
        page.line("  Dispatcher:", "");
        page.line(
            "   Heartbeat Period:",
            duration(spec.dispatcher.heartbeat_period),
        );
    }
    page.line("  CA Configuration:", "");
    page.line(
        "   Expiry Duration:",
        duration(spec.ca_config.node_cert_expiry),
    );
    page.line(
        "  Autolock Managers:",
        spec.encryption_config.auto_lock_managers,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_can_be_checked() {
        let page = info_page(&crate::json::typed(json!({
            "RegistryConfig": {"IndexConfigs": {"docker.io": {"Secure": true}, "reg:5000": {"Secure": false}},
                "InsecureRegistryCIDRs": ["127.0.0.0/8"], "Mirrors": null},
            "Swarm": {"LocalNodeState": "active", "ControlAvailable": true, "Cluster": {"Spec": {
                "Orchestration": {"TaskHistoryRetentionLimit": 7}, "EncryptionConfig": {"AutoLockManagers": true}}}},
        })));
        for lines in [
            " Insecure Registries:\n  reg:5000\n  127.0.0.0/8\n Live",
            "Retention Limit: 7\n",
            "Autolock Managers: true\n",
        ] {
            assert!(page.contains(lines), "{page}");
        }
    }
}
