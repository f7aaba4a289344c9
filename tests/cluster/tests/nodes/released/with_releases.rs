//! Tests that need the previous release's binary, in the directory that `SHOAL_RELEASES` names.

mod client;
mod deployments;
mod elections;
mod projects;
mod rolling;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Host, binary,
    line::{load_busybox, shoal},
    wait_for,
};

const PREVIOUS: &str = "0.7.0";

/// Unpacks the binary of the previous release into `directory`, and returns its path.
pub(crate) fn previous_release(directory: &Path) -> PathBuf {
    let releases = std::env::var_os("SHOAL_RELEASES").expect("SHOAL_RELEASES is set");
    let mut entries = fs::read_dir(releases).unwrap().map(Result::unwrap);
    let prefix = format!("{PREVIOUS}-");
    let release = entries.find(|own| own.file_name().to_string_lossy().starts_with(&prefix));
    let release = release.unwrap_or_else(|| panic!("SHOAL_RELEASES has no release {PREVIOUS}"));

    let released = directory.join("shoal");
    let mut zstd = Command::new("zstd");
    zstd.args(["-dq"]).arg(release.path().join("shoal.zst"));
    assert!(zstd.arg("-o").arg(&released).status().unwrap().success());
    released
}

/// Runs the client `program` with the words of `line`; fails the test when it fails.
#[track_caller]
fn run_client(host: &Host, program: &Path, line: &str) {
    let mut client = host.in_network(program);
    client.args(["--host", &host.socket()]);
    let output = client.args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

fn restart(host: &mut Host, program: &Path) {
    host.stop_daemon();
    host.set_binary(program);
    host.start();
}

/// A standalone container. The old release starts it, and it must keep running during the upgrade.
struct Standalone {
    pid: String,
}

impl Standalone {
    const PID: &str = "inspect --format {{.State.Pid}} kept";

    fn start(host: &Host) -> Self {
        load_busybox(host);
        let run = "run --detach --name kept --init --memory 64m --publish 8090:80 --volume kept:/www busybox:1 sh -c";
        let script = "echo started; echo page >/www/index.html; exec httpd -f -h /www";
        host.shoal(&[&run.split(' ').collect::<Vec<_>>()[..], &[script]].concat());
        Self::serves(host);
        let pid = shoal(host, Self::PID);
        Self { pid }
    }

    #[track_caller]
    fn serves(host: &Host) {
        let page = || host.get("http://127.0.0.1:8090/");
        wait_for("the page", page, |page| page.as_deref() == Ok("page\n")).unwrap();
    }

    fn is_managed_by_the_new_build(&self, host: &Host) {
        assert_eq!(shoal(host, Self::PID), self.pid);
        Self::serves(host);
        assert_eq!(shoal(host, "logs kept"), "started\n");
        assert_eq!(shoal(host, "exec kept cat /www/index.html"), "page\n");
        let address = "inspect --format {{.NetworkSettings.Networks.bridge.IPAddress}} kept";
        let fetch = format!(
            "run --rm busybox:1 busybox wget -qO- {}",
            shoal(host, address).trim()
        );
        assert_eq!(shoal(host, &fetch), "page\n");
        shoal(host, "update --memory 80m --memory-swap 80m kept");
        shoal(host, "pause kept");
        shoal(host, "unpause kept");
        let usage = shoal(host, "stats --no-stream --format {{.MemUsage}} kept");
        assert!(usage.ends_with("/ 80MiB\n"), "{usage}");
        shoal(host, "restart kept");
        assert_ne!(shoal(host, Self::PID), self.pid);
        Self::serves(host);
        shoal(host, "rm --force kept");
    }
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn the_cli_keeps_every_command_and_flag_of_the_previous_release() {
    let programs = tempfile::tempdir().unwrap();
    let released = grammar(&previous_release(programs.path()), "");
    assert!(released.contains(" service create --replicas"));

    let current = grammar(&binary(), "");
    let missing: Vec<_> = released.difference(&current).collect();
    assert!(missing.is_empty(), "{PREVIOUS} had {missing:?}");
}

/// Returns the subcommands and flags of `command`, recursively, as `--help` lists them.
fn grammar(program: &Path, command: &str) -> BTreeSet<String> {
    let words = command.split_whitespace().chain(["--help"]);
    let help = Command::new(program).args(words).output().unwrap();

    let (mut found, mut lists_commands) = (BTreeSet::new(), false);
    let help = String::from_utf8(help.stdout).unwrap();
    let aliases = help.split("[alias:").skip(1);
    let aliases = aliases.filter_map(|rest| rest.trim_start().split(']').next());
    found.extend(aliases.map(|flag| format!("{command} {flag}")));

    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let mut words = line
            .split([' ', ',', '*', '[', '=', '.'])
            .filter(|word| !word.is_empty());
        if indent == 0 && !line.is_empty() {
            lists_commands = line.ends_with("Commands:");
        } else if lists_commands && indent == 2 {
            let subcommand = format!("{command} {}", words.next().unwrap());
            found.extend(grammar(program, &subcommand));
            found.insert(subcommand);
        } else if indent <= 6 {
            let flags = words.take_while(|word| word.starts_with('-'));
            found.extend(flags.map(|flag| format!("{command} {flag}")));
        }
    }
    found
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_container_keeps_running_through_an_upgrade() {
    let programs = tempfile::tempdir().unwrap();
    let mut host = Host::new().unwrap();
    host.set_binary(&previous_release(programs.path()));
    host.start();
    let container = Standalone::start(&host);

    restart(&mut host, &binary());
    container.is_managed_by_the_new_build(&host);
}
