//! The clients of the soak test. Each command has a timeout, because a fault may leave it without an answer.

use std::{
    fs,
    process::{Command, Stdio},
};

use cluster_tests::{Host, binary};

use crate::clients::python_sdk::environment;

pub(super) const API_ADDR: &str = "127.0.0.1:2376";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    Shoal,
    /// `shoal` with the token in the host's file `token`, through `--api-addr`.
    Token,
    Docker,
    Compose,
    /// Runs its argument as a Python statement, with the Docker SDK's client in `client`.
    Python,
    /// Requests the path in its argument.
    Curl,
}

impl Client {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Shoal => "shoal",
            Self::Token => "token",
            Self::Docker => "docker",
            Self::Compose => "compose",
            Self::Python => "python",
            Self::Curl => "curl",
        }
    }

    /// Runs a command against the host's daemon. Returns its output, or a description of the failure.
    pub(super) fn run(self, host: &Host, line: &str) -> Result<String, String> {
        let mut command = host.in_network("timeout");
        command.args(["--kill-after=2", "30"]);
        self.add_arguments(&mut command, host, line);
        let output = command
            .env("DOCKER_HOST", host.socket())
            .env("DOCKER_CONFIG", host.path("docker-config"))
            .current_dir(host.dir())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(format!("{} {line}: {output:?}", self.name()))
    }

    fn add_arguments(self, command: &mut Command, host: &Host, line: &str) {
        let words = line.split_whitespace();
        match self {
            Self::Shoal => command
                .arg(binary())
                .args(["--host", &host.socket()])
                .args(words),
            Self::Token => command
                .arg(binary())
                .env("SHOAL_HOST", format!("tcp://{API_ADDR}"))
                .env(
                    "SHOAL_TOKEN",
                    fs::read_to_string(host.path("token")).unwrap(),
                )
                .args(words),
            Self::Docker => command.arg("docker").args(words),
            Self::Compose => command.arg(environment("docker-compose")).args(words),
            Self::Python => command
                .arg(environment("python"))
                .arg("-c")
                .arg(format!("import docker; client = docker.from_env(); {line}")),
            Self::Curl => command
                .args(["curl", "-sS", "--fail-with-body", "--unix-socket"])
                .arg(host.path("shoal.sock"))
                .arg(format!("http://shoal{line}")),
        };
    }
}
