//! A real S3 server as a backup target.

use std::{
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use tempfile::TempDir;

use crate::{Network, cache, command::run, network::inside, wait_for};

const PORT: u16 = 9000;
const BUCKET: &str = "backups";

/// `rclone serve s3` with one empty bucket.
#[derive(Debug)]
pub struct S3 {
    netns: String,
    address: String,
    directory: TempDir,
    server: Option<Child>,
}

impl S3 {
    /// The environment variables with which clients log in.
    pub const CREDENTIALS: [(&'static str, &'static str); 2] = [
        ("AWS_ACCESS_KEY_ID", "test-access-key"),
        ("AWS_SECRET_ACCESS_KEY", "test-secret-key"),
    ];

    /// Starts the server on `address`, which must belong to `network`.
    #[track_caller]
    pub fn start(network: &Network, address: Ipv4Addr) -> Self {
        let mut s3 = Self {
            netns: network.name().to_owned(),
            address: format!("{address}:{PORT}"),
            directory: tempfile::tempdir().expect("create a directory"),
            server: None,
        };
        fs::create_dir(s3.bucket()).expect("create the bucket");
        s3.restart();
        s3
    }

    /// Returns the bucket's address in restic's syntax.
    pub fn target(&self) -> String {
        format!("s3:http://{}/{BUCKET}", self.address)
    }

    /// Returns the directory that holds the bucket's objects. The server sees changes after a restart.
    pub fn bucket(&self) -> PathBuf {
        self.directory.path().join(BUCKET)
    }

    /// Returns a command that runs a current release of restic on a repository in the bucket.
    pub fn restic(&self, repository: &str, password: &str) -> Command {
        let mut command = inside(&self.netns, program("restic"));
        command
            .args(["--no-cache", "--repo"])
            .arg(format!("{}/{repository}", self.target()))
            .env("RESTIC_PASSWORD", password)
            .envs(Self::CREDENTIALS);
        command
    }

    pub fn kill(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    /// Starts the server with the objects that it had before.
    #[track_caller]
    pub fn restart(&mut self) {
        self.kill();

        let [(_, key), (_, secret)] = Self::CREDENTIALS;
        let server = inside(&self.netns, program("rclone"))
            .args(["serve", "s3", "--config", "", "--dir-cache-time", "2s"])
            .args(["--addr", &self.address, "--auth-key"])
            .arg(format!("{key},{secret}"))
            .arg(self.directory.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.server = Some(server.expect("start rclone"));

        let request = || run(inside(&self.netns, "curl").args(["-sSm5", &self.address]));
        wait_for("the S3 server", request, |output| output.status.success());
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}

fn program(name: &str) -> PathBuf {
    let path = cache()
        .expect("find the cache")
        .join("backups/bin")
        .join(name);
    assert!(
        path.exists(),
        "{name} is missing: run tests/run.sh --prepare"
    );
    path
}
