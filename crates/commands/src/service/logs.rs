//! `service logs`. Each line is prefixed with its task and node.

use std::collections::HashMap;

use clap::Args;
use futures_util::TryStreamExt;
use shoal_api_types::{
    client::{Client, Filters, LogOptions, LogSearch},
    percent,
    wire::{LogEntry, LogStream, Task, TaskState},
};
use shoal_project::text::human;

use crate::{
    error::{CliError, Result},
    log_search::{self, Filter, Format},
    output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Include tasks that are no longer listed, as --grep and --until do
    #[arg(short, long)]
    all: bool,
    /// Show the attributes that --log-opt adds to each line, such as labels
    #[arg(long, conflicts_with_all = ["all", "grep", "until"])]
    details: bool,
    /// Follow log output
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
    /// Show IDs instead of service and node names
    #[arg(long)]
    no_resolve: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Print log lines without the task and node prefix
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    filter: Filter,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    #[arg(value_name = "SERVICE|TASK")]
    target: String,
}

/// Finds a task by the name that `service ps` shows.
async fn named_task(api: &Client, name: &str) -> Result<Task> {
    let missing =
        || CliError::not_found("service", name, format!("no such task or service: {name}"));
    let (service, slot) = name.split_once('.').ok_or_else(missing)?;
    let service = match api.service(service, false).await {
        Err(error) if error.is_not_found() => return Err(missing()),
        service => service?,
    };
    let tasks = api
        .tasks(&Filters::default().with("service", service.id))
        .await?;
    in_slot(tasks, slot).ok_or_else(missing)
}

/// Selects the running or else the newest task for `SLOT[.TASK_ID]` or `NODE_ID[.TASK_ID]`.
fn in_slot(mut tasks: Vec<Task>, name: &str) -> Option<Task> {
    let (slot, id) = name.split_once('.').unwrap_or((name, ""));
    tasks.retain(|task| {
        let matches = match task.slot {
            // Docker's JSON has no slot for the first task of a replicated job, as for a global service.
            0 => task.node_id == slot || slot == "0",
            number => number.to_string() == slot,
        };
        matches && task.id.starts_with(id)
    });
    tasks
        .into_iter()
        .max_by_key(|task| (task.status.state == TaskState::Running, task.created_at))
}

pub(super) async fn run(session: &Session, args: &LogsArgs) -> Result {
    let api = &session.api;
    let (service_id, task_id, spec, highest_slot) = match api.service(&args.target, false).await {
        Ok(service) => {
            let replicas = service.replicas().unwrap_or(0);
            (service.id, None, service.spec.task_template, replicas)
        }
        Err(error) if error.is_not_found() => {
            let task = match api.task(&args.target).await {
                Err(error) if error.is_not_found() => named_task(api, &args.target).await?,
                task => task?,
            };
            (task.service_id, Some(task.id), task.spec, task.slot)
        }
        Err(error) => return Err(error.into()),
    };
    if args.all || args.filter.grep.is_some() || !args.filter.until.is_empty() {
        if spec.log_driver.is_some_and(|driver| driver.name == "none") {
            output::note("The service's log driver is none, so its current tasks have no logs.");
        }
        return search(api, args, &service_id, task_id).await;
    }
    if spec.container_spec.is_some_and(|container| container.tty) && !args.raw {
        return Err(CliError::message(
            "tty service logs only supported with --raw",
        ));
    }
    let options = LogOptions {
        stdout: true,
        stderr: true,
        follow: args.follow,
        timestamps: args.timestamps,
        details: args.details || !args.raw,
        since: args.filter.range(args.follow)?.since(),
        until: String::new(),
        tail: args.filter.tail.clone(),
    };
    let mut frames = match task_id {
        Some(task) => api.task_logs(&task, &options).await?,
        None => api.service_logs(&args.target, &options).await?,
    };
    let mut names = TaskNames {
        api,
        args,
        digits: highest_slot.to_string().len(),
        known: HashMap::new(),
        objects: HashMap::new(),
    };
    while let Some(frame) = frames.try_next().await? {
        let text = String::from_utf8_lossy(&frame.payload);
        if frame.stream == LogStream::System {
            return Err(CliError::message(format!(
                "error from daemon in stream: {}",
                text.trim_end()
            )));
        }
        let line = if args.raw {
            frame.payload.clone()
        } else {
            names.format(&text).await?.into()
        };
        match frame.stream {
            LogStream::Stderr => output::write_error(line),
            _ => output::write(line)?,
        }
    }
    Ok(())
}

/// Docker's route has no pattern, and its clients fail on a line of a task that is not listed.
async fn search(api: &Client, args: &LogsArgs, service_id: &str, task: Option<String>) -> Result {
    let search = LogSearch {
        service_id: service_id.to_owned(),
        task: task.unwrap_or_default(),
        follow: args.follow,
        ..args.filter.search(args.follow)?
    };

    let mut prefix = |entry: &LogEntry| {
        let (service, node) = if args.no_resolve {
            (service_id, &entry.node_id)
        } else {
            (entry.service.as_str(), &entry.node)
        };
        let (slot, task) = (entry.replica, human::id(&entry.task, !args.no_trunc));
        match (args.raw, args.no_task_ids) {
            (true, _) => String::new(),
            (false, true) => format!("{service}.{slot}@{node}    | "),
            (false, false) => format!("{service}.{slot}.{task}@{node}    | "),
        }
    };

    let format = Format {
        timestamps: args.timestamps,
        splits_streams: true,
        prefix: &mut prefix,
    };
    log_search::print(api, search, format).await
}

/// Replaces the IDs in a line's details with the task's name.
struct TaskNames<'a> {
    api: &'a Client,
    args: &'a LogsArgs,
    /// The number of digits of the highest slot.
    digits: usize,
    /// The prefix for the details of a line, which are the same for all lines of a task.
    known: HashMap<String, String>,
    /// The names of services and nodes by ID.
    objects: HashMap<String, String>,
}

impl TaskNames<'_> {
    async fn format(&mut self, whole: &str) -> Result<String> {
        let invalid = || CliError::message(format!("failed to parse a task's log line: {whole}"));
        let (time, rest) = if self.args.timestamps {
            whole.split_once(' ').ok_or_else(invalid)?
        } else {
            ("", whole)
        };
        let (details, message) = rest.split_once(' ').ok_or_else(invalid)?;
        if !self.known.contains_key(details) {
            let prefix = self.prefix(details).await?;
            self.known.insert(details.to_owned(), prefix);
        }

        let space = if self.args.timestamps { " " } else { "" };
        Ok([time, space, &self.known[details], message].concat())
    }

    async fn prefix(&mut self, encoded: &str) -> Result<String> {
        let mut details: Vec<(String, String)> = encoded
            .split(',')
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (percent::decode_form(key), percent::decode_form(value)))
            .collect();
        let mut take = |what: &str| {
            let key = format!("com.docker.swarm.{what}.id");
            let at = details.iter().position(|(name, _)| *name == key);
            at.map(|at| details.swap_remove(at).1).ok_or_else(|| {
                CliError::message(format!("missing {what} id in details: {encoded}"))
            })
        };
        let (node, service, task) = (take("node")?, take("service")?, take("task")?);

        let mut out = self.name(&node, &service, &task).await?;
        out.push_str("    | ");
        if self.args.details {
            details.sort();
            let pairs: Vec<String> = details.iter().map(|(k, v)| format!("{k}={v}")).collect();
            out.push_str(&pairs.join(","));
            out.push(' ');
        }
        Ok(out)
    }

    async fn name(&mut self, node: &str, service: &str, task: &str) -> Result<String> {
        let api = self.api;
        let service = self
            .resolve(service, async {
                Ok(api.service(service, false).await?.spec.name)
            })
            .await;
        let node = self
            .resolve(node, async { Ok(api.node(node).await?.name().to_owned()) })
            .await;
        let slot = match api.task(task).await {
            // The task has left the history since the daemon read its log.
            Err(error) if error.is_not_found() => "?".to_owned(),
            found => found?.slot.to_string(),
        };
        let mut name = format!("{service}.{slot}");
        if !self.args.no_task_ids {
            name.push('.');
            name.push_str(&human::id(task, !self.args.no_trunc));
        }
        let padding = self.digits.saturating_sub(slot.len());
        Ok(format!("{name}@{node}{}", " ".repeat(padding)))
    }

    /// Returns the cached name of an object, or its ID if `lookup` fails.
    async fn resolve(&mut self, id: &str, lookup: impl Future<Output = Result<String>>) -> String {
        if !self.args.no_resolve && !self.objects.contains_key(id) {
            self.objects
                .insert(id.to_owned(), lookup.await.unwrap_or_default());
        }
        let name = self.objects.get(id).filter(|name| !name.is_empty());
        name.map_or(id, String::as_str).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_is_found_by_the_name_that_ps_prints() {
        let task = |id: &str, slot: u64, node: &str, state: &str, created: &str| json!({"ID": id, "Slot": slot, "NodeID": node, "CreatedAt": created, "Status": {"State": state}});
        let tasks = vec![
            task("old", 1, "n1", "running", "2026-01-01T00:00:00Z"),
            task("new", 1, "n1", "failed", "2026-01-01T00:00:09Z"),
            task("two", 2, "n1", "failed", "2026-01-01T00:00:00Z"),
            task("everywhere", 0, "n2", "running", "2026-01-01T00:00:00Z"),
        ];
        let tasks: Vec<Task> = crate::json::typed(tasks.into());
        let find = |slot: &str| in_slot(tasks.clone(), slot).map(|task| task.id);
        assert_eq!(find("1").as_deref(), Some("old"));
        assert_eq!(find("1.new").as_deref(), Some("new"));
        assert_eq!(find("2").as_deref(), Some("two"));
        assert_eq!(find("n2").as_deref(), Some("everywhere"));
        assert_eq!(find("3"), None);
    }
}
