//! Lists a container's processes with the host's `ps`.

use std::collections::BTreeSet;

use shoal_runtime::OperationError;
use shoal_types::ContainerId;

use crate::{engine::Engine, error::EngineError};

/// A table of processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Top {
    pub titles: Vec<String>,
    pub processes: Vec<Vec<String>>,
}

impl Engine {
    /// Runs `ps` with `args`, which default to `-ef`.
    pub async fn top(&self, id: ContainerId, args: &str) -> Result<Top, EngineError> {
        let processes = self.runtime().processes(id.as_str()).await;
        let processes = processes.map_err(|error| match error {
            OperationError::NotFound(_) | OperationError::State(_) => {
                EngineError::Conflict(format!("container {id} is not running"))
            }
            error => EngineError::failed(error),
        })?;
        let args = if args.is_empty() { "-ef" } else { args };
        let mut ps = tokio::process::Command::new("ps");
        let output = ps.args(args.split_whitespace()).output().await;
        let output = output.map_err(|error| {
            EngineError::Failed(format!("failed to run ps on the host: {error}"))
        })?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(EngineError::Invalid(format!("ps: {}", text.trim())));
        }
        let table = String::from_utf8_lossy(&output.stdout);
        let missing = || EngineError::Invalid("Couldn't find PID field in ps output".to_owned());
        of(&table, &processes.into_iter().collect()).ok_or_else(missing)
    }
}

/// Selects the rows of these processes. The last column may contain spaces.
fn of(table: &str, processes: &BTreeSet<u32>) -> Option<Top> {
    let mut lines = table.lines();
    let titles: Vec<String> = lines
        .next()?
        .split_whitespace()
        .map(str::to_owned)
        .collect();
    let pid = titles.iter().position(|title| title == "PID")?;
    let row = |line: &str| {
        let mut rest = line;
        let mut fields = Vec::with_capacity(titles.len());
        for _ in 1..titles.len() {
            rest = rest.trim_start();
            let end = rest.find(char::is_whitespace)?;
            fields.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        fields.push(rest.trim().to_owned());
        let number = fields.get(pid)?.parse().ok()?;
        processes.contains(&number).then_some(fields)
    };
    let processes = lines.filter_map(row).collect();
    Some(Top { titles, processes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_lines_are_left_and_commands_keep_their_blanks() {
        let table = "UID PID TIME CMD\nroot 7 00:00 sleep 5\nroot 70 00:00 other\n";
        let top = of(table, &[7].into()).expect("a table");
        assert_eq!(top.titles, ["UID", "PID", "TIME", "CMD"]);
        assert_eq!(top.processes, [["root", "7", "00:00", "sleep 5"]]);
        assert_eq!(of("A B\n", &BTreeSet::new()), None);
    }
}
