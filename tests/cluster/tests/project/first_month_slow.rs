//! Runs the jobs of `testdata/first-month.sh` with the Django example on three servers.

use std::process::Stdio;

use cluster_tests::{S3, Server, Servers, debian_tar};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/django");
const TESTDATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
const JOBS: &str = "deploy variables one_off forward maintenance staging two_ci_jobs preview \
    interruption restart_servers lost_server";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn each_routine_job_takes_one_command() {
    let servers = Servers::new(3);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    let copy = servers
        .command("cp")
        .args(["-r", EXAMPLE, "notes"])
        .status();
    assert!(copy.unwrap().success());

    let run = |job: &str| {
        eprintln!("=== {job}");
        let status = servers
            .command("bash")
            .args([&format!("{TESTDATA}/first-month.sh"), job])
            .current_dir(servers.home().join("notes"))
            .env("DJANGO", debian_tar("django").unwrap())
            .env("PROGRAMS", debian_tar("programs").unwrap())
            .env("BASES", format!("{TESTDATA}/example-bases"))
            .env("BUCKET", s3.target())
            .envs(S3::CREDENTIALS)
            .stdin(Stdio::null())
            .status();
        assert!(status.unwrap().success(), "{job} failed");
    };

    run("install");
    servers.servers().iter().for_each(Server::simulate_systemd);
    JOBS.split(' ').for_each(run);
}
