//! `shoal node …`.

pub(crate) mod add;
mod balance;
mod health;
mod reboot;
mod remove;
pub(crate) mod retire;

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::{Args, Subcommand};
use shoal_api_types::{
    client::Client,
    wire::{
        Map, Node, NodeRole, NodeRow, NodeSpec, OverviewQuery, OverviewTable, SwarmInfo, TlsInfo,
    },
};
use shoal_project::{
    run::retry::retry,
    text::{human, printable},
};

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, ListArgs, list},
    output::{self, Columns, Row, Terminal, table},
    service::{TaskListArgs, node_id, print_tasks},
    session::{Session, refusal},
};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Install or upgrade Shoal on servers over SSH, and join them to a cluster
    Add(add::AddArgs),
    /// Spread the volumes and stateless tasks of projects evenly over the nodes
    Balance(opts::Consent),
    /// Demote one or more managers to workers
    Demote(Nodes),
    /// Display detailed information on one or more nodes
    #[command(override_usage = "shoal node inspect [OPTIONS] self|NODE [NODE...]")]
    Inspect(InspectArgs),
    /// List nodes in the cluster
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Promote one or more workers to managers
    Promote(Nodes),
    /// List the tasks on one or more nodes (the current node by default)
    Ps(PsArgs),
    /// Reboot servers over SSH, one at a time
    Reboot(reboot::RebootArgs),
    /// Add a server, give it a live or dead node's role and data, and remove that node
    Replace(retire::replace::ReplaceArgs),
    /// Move a node's tasks, data and role to other nodes, and remove it
    Retire(retire::RetireArgs),
    /// Remove one or more nodes from the cluster
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Update a node
    Update(UpdateArgs),
}

#[derive(Debug, Args)]
pub(crate) struct Nodes {
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: inspect::PrettyFlags,
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    #[command(flatten)]
    tasks: TaskListArgs,
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Remove a node that is not down, or that has the only copy of a volume
    #[arg(short, long)]
    force: bool,
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, value_name = "string")]
    availability: Option<String>,
    /// Add or update a node label ("key=value")
    #[arg(long, value_name = "list")]
    label_add: Vec<String>,
    /// Remove a node label
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// Role of the node ("worker", "manager")
    #[arg(long, value_name = "string")]
    role: Option<String>,
    #[arg(value_name = "NODE")]
    node: String,
}

pub(crate) async fn run(session: &Session, command: NodeCommand) -> Result {
    let api = &session.api;
    match command {
        NodeCommand::Add(args) => Box::pin(add::run(session, &args)).await,
        NodeCommand::Balance(consent) => Box::pin(balance::run(session, consent)).await,
        NodeCommand::Demote(args) => set_role(api, &args.nodes, NodeRole::Worker).await,
        NodeCommand::Promote(args) => set_role(api, &args.nodes, NodeRole::Manager).await,
        NodeCommand::Inspect(args) => inspect_nodes(session, &args).await,
        NodeCommand::Ls(args) => ls(session, &args).await,
        NodeCommand::Ps(args) => ps(session, &args).await,
        NodeCommand::Reboot(args) => Box::pin(reboot::run(session, &args)).await,
        NodeCommand::Replace(args) => Box::pin(retire::replace::run(session, &args)).await,
        NodeCommand::Retire(args) => Box::pin(retire::run(session, &args)).await,
        NodeCommand::Rm(args) => remove::run(session, &args.nodes, args.force).await,
        NodeCommand::Update(args) => {
            let mut node = api.edit_node(&args.node).await?;
            edit(&mut node.spec, &args)?;
            api.update_node(&node).await?;
            output::line(&args.node)
        }
    }
}

async fn set_role(api: &Client, nodes: &[String], role: NodeRole) -> Result {
    for name in nodes {
        let mut node = api.edit_node(name).await?;
        if node.spec.role == role {
            output::line(format!("Node {name} is already a {role}."))?;
            continue;
        }
        node.spec.role = role.clone();
        api.update_node(&node).await?;
        output::line(if role == NodeRole::Manager {
            format!("Node {name} promoted to a manager in the swarm.")
        } else {
            format!("Manager {name} demoted in the swarm.")
        })?;
    }
    Ok(())
}

/// Sets or removes a label, despite elections and concurrent updates.
pub(crate) async fn set_label(api: &Client, id: &str, key: &str, value: Option<&str>) -> Result {
    let update = async |_| loop {
        let mut node = api.edit_node(id).await?;
        let before = match value {
            Some(value) => node.spec.labels.insert(key.to_owned(), value.to_owned()),
            None => node.spec.labels.remove(key),
        };
        if before.as_deref() == value {
            return Ok(());
        }

        match api.update_node(&node).await.map_err(CliError::from) {
            Err(error) if error.is_out_of_sequence() => {}
            result => return result,
        }
    };
    Box::pin(retry(&Terminal, update)).await
}

fn edit(spec: &mut NodeSpec, args: &UpdateArgs) -> Result {
    opts::assign(&mut spec.role, args.role.as_deref());
    opts::assign(&mut spec.availability, args.availability.as_deref());
    spec.labels.extend(list::pairs(&args.label_add));
    for key in &args.label_rm {
        if spec.labels.remove(key).is_none() {
            return Err(CliError::message(format!(
                "key {key} doesn't exist in node's labels"
            )));
        }
    }
    Ok(())
}

const COLUMNS: Columns = Columns {
    kind: "*node.nodeContext",
    titles: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
    ],
    table: "{{.ID}} {{if .Self}}*{{else}} {{ end }}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t{{.ManagerStatus}}\t{{.EngineVersion}}",
};

async fn ls(session: &Session, args: &ListArgs) -> Result {
    let mut nodes = session.api.nodes(&opts::filters(&args.filter)).await?;
    let swarm = if nodes.is_empty() || args.quiet {
        SwarmInfo::default()
    } else {
        session.api.info().await?.swarm
    };
    nodes.sort_by(|a, b| human::natural(&a.description.hostname, &b.description.hostname));
    let rows: Vec<Row> = nodes.iter().map(|node| row(node, &swarm)).collect();
    let format = session.list_format(args, "nodesFormat");
    table::print(&format, args.quiet, &COLUMNS, &rows)?;

    for node in nodes.iter().filter(|_| !args.quiet) {
        if !node.status.lan_addr.is_empty() {
            let (name, status) = (node.name(), &node.status);
            output::note(printable::one_line(&format!(
                "Node {name} ({}) is behind NAT at {}.",
                status.lan_addr, status.addr
            )));
        }
        if let Some(cause) = node.sickness() {
            let warning = format!("WARNING: node {} is sick: {cause}", node.name());
            output::note(printable::one_line(&warning));
        }
    }
    Ok(())
}

fn row(node: &Node, swarm: &SwarmInfo) -> Row {
    let reachability = match &node.manager_status {
        Some(manager) if manager.leader => "Leader",
        Some(manager) => manager.reachability.as_str(),
        None => "",
    };
    let (own, unknown) = (&node.description.tls_info, TlsInfo::default());
    let cluster = swarm
        .cluster
        .as_ref()
        .map_or(&unknown, |cluster| &cluster.tls_info);
    let tls = if *own == unknown || *cluster == unknown {
        "Unknown"
    } else if own == cluster {
        "Ready"
    } else {
        "Needs Rotation"
    };
    Row::default()
        .with("ID", &node.id)
        .with_value("Self", !node.id.is_empty() && node.id == swarm.node_id)
        .with("Hostname", &node.description.hostname)
        .with("Status", human::capitalized(node.status.state.as_str()))
        .with(
            "Availability",
            human::capitalized(node.spec.availability.as_str()),
        )
        .with("ManagerStatus", human::capitalized(reachability))
        .with("EngineVersion", &node.description.engine.engine_version)
        .with("TLSStatus", tls)
}

async fn ps(session: &Session, args: &PsArgs) -> Result {
    let own = ["self".to_owned()];
    let nodes = if args.nodes.is_empty() {
        &own[..]
    } else {
        &args.nodes[..]
    };
    let mut tasks = Vec::new();
    let mut errors = Vec::new();
    for name in nodes {
        let id = node_id(&session.api, name).await?;
        match session.api.node(&id).await {
            Ok(node) => {
                let filters = opts::filters(&args.tasks.filter).with("node", node.id);
                tasks.extend(session.api.tasks(&filters).await?);
            }
            Err(error) => errors.push(refusal(error)?),
        }
    }
    if errors.len() < nodes.len() {
        print_tasks(session, tasks, &args.tasks).await?;
    }
    CliError::all(errors)
}

async fn inspect_nodes(session: &Session, args: &InspectArgs) -> Result {
    let api = &session.api;
    let mut ids = Vec::new();
    for node in &args.nodes {
        ids.push(node_id(api, node).await?);
    }
    if !output::is_terminal() || !args.flags.is_pretty()? {
        return inspect::print_or_pretty(&ids, &args.flags, |node| api.node(node), pretty).await;
    }
    // A person gets the node's load instead of the root certificate, which `shoal swarm ca` prints.
    for id in ids {
        let mut node = api.node(&id).await?;
        node.description.tls_info = TlsInfo::default();
        output::line(pretty(&node))?;
        let query = OverviewQuery {
            tables: vec![OverviewTable::Nodes],
            node: node.id,
            ..OverviewQuery::default()
        };
        // Docker and older releases have no overview.
        let rows = api.overview(&query).await.map(|overview| overview.nodes);
        for row in rows.unwrap_or_default() {
            output::line(load(&row))?;
        }
    }
    Ok(())
}

fn load(row: &NodeRow) -> String {
    let mut page = Page::default();
    page.line("Load:", "");
    page.line(" Running Tasks:", row.running_tasks);
    page.line(" Reserved:", human::amount(row.reserved));
    page.optional(" Used:", &row.used.map(human::amount).unwrap_or_default());
    if let Some(percent) = row.disk_percent {
        page.line(" Disk:", format!("{percent}% full"));
    }
    page.0.join("\n")
}

/// The lines of `node inspect --pretty`.
#[derive(Default)]
struct Page(Vec<String>);

impl Page {
    fn line(&mut self, title: &str, value: impl std::fmt::Display) {
        let text = format!("{title:<24}{value}");
        self.0
            .extend(text.lines().map(|line| line.trim_end().to_owned()));
    }

    fn optional(&mut self, title: &str, value: &str) {
        if !value.is_empty() {
            self.line(title, value);
        }
    }

    fn labels(&mut self, title: &str, labels: &Map) {
        if !labels.is_empty() {
            self.line(title, "");
        }
        for (key, value) in labels {
            self.line(&format!(" - {key}={value}"), "");
        }
    }
}

fn pretty(node: &Node) -> String {
    let (description, mut page) = (&node.description, Page::default());
    page.line("ID:", &node.id);
    page.optional("Name:", &node.spec.name);
    page.labels("Labels:", &node.spec.labels);
    page.line("Hostname:", &description.hostname);
    page.line("Joined at:", human::utc(node.created_at).to_lowercase());
    page.line("Status:", "");
    page.line(" State:", human::capitalized(node.status.state.as_str()));
    page.optional(" Message:", &human::capitalized(&node.status.message));
    page.line(
        " Availability:",
        human::capitalized(node.spec.availability.as_str()),
    );
    page.optional(" Address:", &node.status.addr);
    page.optional(" Behind NAT:", &node.status.lan_addr);
    if let Some(manager) = &node.manager_status {
        page.line("Manager Status:", "");
        page.line(" Address:", &manager.addr);
        page.line(
            " Raft Status:",
            human::capitalized(manager.reachability.as_str()),
        );
        page.line(" Leader:", if manager.leader { "Yes" } else { "No" });
    }
    page.line("Platform:", "");
    page.line(" Operating System:", &description.platform.os);
    page.line(" Architecture:", &description.platform.architecture);
    page.line("Resources:", "");
    page.line(" CPUs:", description.resources.nano_cpus / 1_000_000_000);
    page.line(
        " Memory:",
        human::binary_size(description.resources.memory_bytes),
    );
    page.line("Engine Version:", &description.engine.engine_version);
    page.labels("Engine Labels:", &description.engine.labels);
    let tls = &description.tls_info;
    if !tls.trust_root.is_empty() {
        page.line("TLS Info:", "");
        page.line(" TrustRoot:", "");
        page.line(tls.trust_root.trim_end(), "");
        page.line(
            " Issuer Subject:",
            STANDARD.encode(&tls.cert_issuer_subject),
        );
        page.line(
            " Issuer Public Key:",
            STANDARD.encode(&tls.cert_issuer_public_key),
        );
    }
    page.0.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn the_table_marks_the_node_that_answers() {
        let info = typed(json!({"NodeID": "n1"}));
        let node = |id: &str, host: &str, manager: Value| {
            typed(
                json!({"ID": id, "Spec": {"Availability": "active"}, "Status": {"State": "ready"},
                   "Description": {"Hostname": host, "Engine": {"EngineVersion": "1.0"}}, "ManagerStatus": manager}),
            )
        };
        let rows = [
            row(&node("n1", "a", json!({"Leader": true})), &info),
            row(&node("n2", "b", Value::Null), &info),
        ];
        assert_eq!(
            table::render("", false, &COLUMNS, &rows).unwrap(),
            "ID        HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\n\
             n1 *      a          Ready     Active         Leader           1.0\n\
             n2        b          Ready     Active                          1.0\n"
        );
    }

    #[test]
    fn labels_that_are_not_there_cannot_be_removed() {
        let mut args = UpdateArgs {
            availability: Some("drain".into()),
            label_add: vec!["a=1".into()],
            label_rm: Vec::new(),
            role: None,
            node: "n".into(),
        };
        let mut spec = typed(json!({"Role": "worker", "Availability": "active", "Labels": null}));
        edit(&mut spec, &args).unwrap();
        assert_eq!(
            spec,
            typed(json!({"Role": "worker", "Availability": "drain", "Labels": {"a": "1"}}))
        );
        args.label_rm = vec!["zone".into()];
        assert_eq!(
            edit(&mut spec, &args).unwrap_err().to_string(),
            "key zone doesn't exist in node's labels"
        );
    }
}
