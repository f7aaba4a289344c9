//! A real Gitea with the private repository `team/shop`, and a working copy that pushes to it.

use std::process::{Child, Command};

use cluster_tests::{
    GitServer, Host, Network, Output, cache,
    line::{shoal, try_shoal},
    wait_for,
};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs");

/// A server that ends with the test.
pub(super) struct Server(Child);

impl Server {
    pub(super) fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) struct Gitea {
    /// Only its working copy is used.
    pub(super) git: GitServer,
    address: String,
    netns: String,
    _server: Server,
    home: TempDir,
}

impl Gitea {
    /// Listens in `network`, which the daemons reach at `address`. `users` exist besides `team`.
    pub(super) fn start(network: &Network, address: &str, users: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut script = network.command("sh");
        script
            .arg(format!("{PROGRAMS}/gitea.sh"))
            .arg(cache().unwrap());
        let server = Server::start(script.env("USERS", users).current_dir(home.path()));
        let gitea = Self {
            git: GitServer::start(network, "127.0.0.1"),
            address: address.to_owned(),
            netns: format!("--net=/proc/{}/ns/net", server.0.id()),
            _server: server,
            home,
        };

        let repository = json!({"name": "shop", "private": true});
        let create = || gitea.request("team", "POST user/repos", &repository);
        wait_for("Gitea", create, |output| output.status.success());
        gitea
            .git
            .git(&["config", "remote.origin.url", &gitea.source()]);
        gitea
    }

    fn source(&self) -> String {
        format!("ssh://git@{}:2222/team/shop.git", self.address)
    }

    fn beside(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args([&self.netns, program])
            .current_dir(self.git.work());
        command
    }

    fn request(&self, user: &str, line: &str, body: &Value) -> std::process::Output {
        let (method, path) = line.split_once(' ').unwrap();
        let mut curl = self.beside("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "-X",
            method,
            "--json",
            &body.to_string(),
        ]);
        curl.arg(format!(
            "http://{user}:password1@127.0.0.1:3000/api/v1/{path}"
        ));
        curl.output().unwrap()
    }

    /// Sends a request such as `GET user` as `user`, and returns the response.
    #[track_caller]
    pub(super) fn api(&self, user: &str, line: &str, body: &Value) -> Value {
        let output = self.request(user, line, body);
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Commits all files, pushes the current branch with force, and returns the commit's hash.
    #[track_caller]
    pub(super) fn push(&self, message: &str) -> String {
        let commit = self.git.push(message);
        let url = "http://team:password1@127.0.0.1:3000/team/shop.git";
        let mut git = self.beside("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null")
            .args(["push", "-qf", url, "HEAD"]);
        assert!(git.status().unwrap().success());
        commit
    }

    /// Gives `user` the `permission` for the repository.
    pub(super) fn permit(&self, user: &str, permission: &str) {
        let line = format!("PUT repos/team/shop/collaborators/{user}");
        self.api("team", &line, &json!({"permission": permission}));
    }

    /// Connects the cluster with a token of `user`, and authorizes the deploy key of `shop`.
    pub(super) fn connect(&self, host: &Host, user: &str) {
        let token = json!({"name": "shoal", "scopes": ["write:repository"]});
        let token = self.api(user, &format!("POST users/{user}/tokens"), &token);
        let file = self.home.path().join("token");
        std::fs::write(&file, token["sha1"].as_str().unwrap()).unwrap();
        let (address, file) = (&self.address, file.display());
        shoal(
            host,
            &format!("forge add http://{address}:3000 --insecure --token-file {file}"),
        );

        let source = json!({"Source": self.source()});
        let keys = host.api("POST", "/swarm/stacks/shop/follow/keys", Some(&source));
        let key = json!({"title": "shoal", "read_only": true, "key": keys["DeployKey"]});
        self.api("team", "POST repos/team/shop/keys", &key);
    }

    /// Makes `shop` follow the branch `main` every second.
    pub(super) fn follow(&self, host: &Host, flags: &str) -> Output {
        let source = self.source();
        try_shoal(
            host,
            &format!("project -p shop follow {source}#main -y --interval 1s {flags}"),
        )
    }

    /// Reports the result of a check, as CI does.
    pub(super) fn check(&self, commit: &str, name: &str, state: &str) {
        let line = format!("POST repos/team/shop/statuses/{commit}");
        self.api("team", &line, &json!({"context": name, "state": state}));
    }

    /// Returns the statuses that Shoal has posted for `commit`, oldest first.
    pub(super) fn statuses(&self, commit: &str) -> Vec<Value> {
        let line = format!("GET repos/team/shop/commits/{commit}/statuses");
        let mut all = self
            .api("team", &line, &Value::Null)
            .as_array()
            .cloned()
            .unwrap_or_default();
        all.retain(|own| own["context"].as_str().unwrap().starts_with("shoal/"));
        all.sort_by_key(|own| own["id"].as_u64());
        all
    }

    /// Waits until Shoal's newest status for `commit` has `state`, and returns it.
    #[track_caller]
    pub(super) fn wait_status(&self, commit: &str, state: &str) -> Value {
        let newest = || self.statuses(commit).pop().unwrap_or_default();
        wait_for(state, newest, |own| own["status"] == state)
    }
}
