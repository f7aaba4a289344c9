//! Checks the layers of the crate `project`, and that the client waits in one loop.

use anyhow::bail;

use crate::{
    cycles::paths,
    sources::{Sources, read},
};

/// Each folder of `project` may import those before it.
const LAYERS: [&str; 8] = [
    "platform",
    "error",
    "text",
    "model",
    "translate",
    "plan",
    "run",
    "ops",
];
/// The folders that may send requests.
const ASYNC_LAYERS: [&str; 2] = ["run", "ops"];
/// The caller owns the flags, the terminal and the process.
const CALLERS_OWN: [&str; 12] = [
    "clap",
    "indicatif",
    "print!",
    "println!",
    "dbg!",
    "stdin()",
    "stdout()",
    "stderr()",
    "IsTerminal",
    "signal::",
    "thread_local!",
    "OnceLock",
];

/// The wait itself.
const WAIT: [&str; 2] = ["project/src/run/wait.rs", "project/src/run/retry.rs"];
/// One entry for each other sleep. They are timers, or wait for something outside the API.
const SLEEPS: [&str; 14] = [
    "commands/src/container/attach.rs",
    "commands/src/deploy/silence.rs",
    "commands/src/log_search.rs",
    "commands/src/migrate/source/journal.rs",
    "commands/src/migrate/source/mod.rs",
    "commands/src/node/add/finish.rs",
    "commands/src/project/forward.rs",
    "commands/src/project/forward.rs",
    "commands/src/project/forward.rs",
    "commands/src/top/screen.rs",
    "commands/src/top/screen.rs",
    "project/src/run/fork.rs",
    "project/src/run/hazards.rs",
    "project/src/run/urls.rs",
];

pub(crate) fn check() -> anyhow::Result<()> {
    let mut sources = Sources::new();
    read("commands/src", &mut sources)?;
    read("project/src", &mut sources)?;

    let wrong: Vec<_> = sources
        .iter()
        .flat_map(|(path, code)| faults(path, code))
        .collect();
    if !wrong.is_empty() {
        bail!("client:\n  {}", wrong.join("\n  "));
    }
    Ok(())
}

fn faults(path: &str, code: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    let calls = code.split('(').filter_map(|text| {
        text.rsplit(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
    });
    let sleeps = calls
        .filter(|name| matches!(*name, "sleep" | "sleep_until"))
        .count();
    if sleeps
        > SLEEPS
            .iter()
            .chain(&WAIT)
            .filter(|own| **own == path)
            .count()
    {
        wrong.push(format!("{path} sleeps; use Wait from {}", WAIT[0]));
    }

    let Some((folder, _)) = path
        .strip_prefix("project/src/")
        .and_then(|rest| rest.split_once('/'))
    else {
        return wrong;
    };
    let found = CALLERS_OWN.iter().filter(|text| code.contains(**text));
    wrong.extend(
        found.map(|text| format!("{path} uses {text}; report an event, or ask the Caller")),
    );
    if !ASYNC_LAYERS.contains(&folder) && code.contains("async ") {
        wrong.push(format!("{path} has async code, which belongs in run/"));
    }

    let rank = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    for import in paths(code) {
        if let ["crate", other, ..] = import[..]
            && rank(other) > rank(folder)
        {
            wrong.push(format!("{path} imports the later layer {other}"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_finds_its_fault() {
        for (path, code, count) in [
            ("commands/src/a.rs", "time::sleep(POLL).await", 1),
            ("commands/src/a.rs", "is_asleep(a); println!()", 0),
            ("commands/src/log_search.rs", "sleep(a); sleep(b);", 1),
            ("project/src/run/a.rs", "use clap::Args; eprintln!()", 2),
            ("project/src/plan/a.rs", "async fn a() {}", 1),
            ("project/src/plan/a.rs", "use crate::{model::A, run::B};", 1),
            ("project/src/ops/a.rs", "crate::run::a().await", 0),
        ] {
            assert_eq!(faults(path, code).len(), count, "{path}: {code}");
        }
    }
}
