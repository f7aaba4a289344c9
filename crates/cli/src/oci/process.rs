//! Builds the process for `exec`, and parses the signal for `kill`.

use nix::sys::signal::Signal as Name;
use serde_json::{Value, json};
use shoal_commands::{
    error::{CliError, Result},
    opts,
};
use shoal_runtime::{
    Signal,
    oci::{Containers, ExecOptions},
};

use super::{
    args::ExecArgs,
    common::{cli_error, console, read_file},
};

/// Reads the `--process` file, or applies the flags to a copy of the container's main process. Also returns warnings.
pub(super) fn options(
    containers: &Containers,
    args: ExecArgs,
) -> Result<(ExecOptions, Vec<String>)> {
    let process = if let Some(file) = &args.process {
        read_file(file)?
    } else {
        let first = containers.process(&args.id).map_err(cli_error)?;
        let first = serde_json::to_value(first).expect("a process is plain data");
        apply_flags(first, &args)?.to_string().into_bytes()
    };
    let (process, warnings) = shoal_runtime::oci::read_process(&process)
        .map_err(|error| CliError::message(format!("process: {error}")))?;
    let options = ExecOptions {
        process,
        console: console(args.console_socket, args.detach),
        pid_file: args.pid_file,
        preserve_fds: args.preserve_fds,
        ignore_paused: args.ignore_paused,
    };
    Ok((options, warnings))
}

fn apply_flags(mut process: Value, args: &ExecArgs) -> Result<Value> {
    if args.args.is_empty() {
        let text = "no command specified: add it after the container ID, or use --process";
        return Err(CliError::message(text));
    }
    process["args"] = json!(args.args);
    process["terminal"] = json!(args.tty);
    let env = process["env"].as_array().into_iter().flatten();
    let env = env.filter_map(Value::as_str).map(str::to_owned);
    process["env"] = json!(opts::list::merge_env(env.chain(args.env.iter().cloned())));
    if let Some(cwd) = &args.cwd {
        process["cwd"] = json!(cwd);
    }
    if let Some(profile) = &args.apparmor {
        process["apparmorProfile"] = json!(profile);
    }
    if args.no_new_privs {
        process["noNewPrivileges"] = json!(true);
    }
    if let Some(user) = &args.user {
        let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
        let number = |text: &str| text.parse::<u32>().ok();
        let (Some(uid), Some(gid)) = (number(uid), number(gid)) else {
            let text = format!("--user {user:?}: expected a numeric UID or UID:GID");
            return Err(CliError::message(text));
        };
        process["user"] = json!({"uid": uid, "gid": gid});
    }
    if !args.additional_gids.is_empty() {
        process["user"]["additionalGids"] = json!(args.additional_gids);
    }
    for capability in &args.cap {
        let capability = json!(shoal_commands::capability(capability));
        for set in ["bounding", "effective", "permitted"] {
            let known = process["capabilities"][set].as_array().cloned();
            let mut known = known.unwrap_or_default();
            if !known.contains(&capability) {
                known.push(capability.clone());
            }
            process["capabilities"][set] = json!(known);
        }
    }
    Ok(process)
}

/// Parses a signal name or number.
pub(super) fn signal(text: &str) -> Result<Signal> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let named = || format!("SIG{name}").parse::<Name>().ok();
    let number = text.parse().ok();
    let number = number.or_else(|| named().map(|name| name as i32));
    number
        .and_then(shoal_runtime::signal)
        .ok_or_else(|| CliError::message(format!("unknown signal {text:?}")))
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn args(line: &str) -> ExecArgs {
        let command = ExecArgs::augment_args(clap::Command::new("exec"));
        let matches = command.get_matches_from(line.split_whitespace());
        ExecArgs::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn flags_change_the_container_s_process() {
        let first = json!({
            "args": ["sleep"], "env": ["A=1", "B=2"], "cwd": "/", "terminal": true,
            "user": {"uid": 5, "gid": 5, "additionalGids": [6]},
            "capabilities": {"bounding": ["CAP_KILL"]},
        });
        let line = "exec -e A=3 -u 33:34 -c kill --cap CAP_CHOWN --cwd /tmp box ls -l --all";
        let expected = json!({
            "args": ["ls", "-l", "--all"], "env": ["B=2", "A=3"], "cwd": "/tmp", "terminal": false,
            "user": {"uid": 33, "gid": 34},
            "capabilities": {
                "bounding": ["CAP_KILL", "CAP_CHOWN"],
                "effective": ["CAP_KILL", "CAP_CHOWN"],
                "permitted": ["CAP_KILL", "CAP_CHOWN"],
            },
        });
        assert_eq!(apply_flags(first.clone(), &args(line)).unwrap(), expected);
        for wrong in ["exec box", "exec -u www box ls"] {
            assert!(apply_flags(first.clone(), &args(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn signals_have_names_and_numbers() {
        for text in ["KILL", "SIGKILL", "sigkill", "9"] {
            assert_eq!(signal(text).unwrap(), Signal::KILL, "{text}");
        }
        for wrong in ["0", "65", "FROB", ""] {
            assert!(signal(wrong).is_err(), "{wrong}");
        }
    }
}
