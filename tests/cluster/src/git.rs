//! A bare Git repository behind a real `sshd`, and a working copy that pushes to it.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
};

use tempfile::TempDir;

use crate::{Host, Network, Output, cache, command::run, wait_for};

/// Runs in new mount and PID namespaces. Its arguments are the packages and the port.
const SERVER: &str = r#"
# Copies of the mounts of other tests would keep their file systems alive through a power cut.
findmnt -rno TARGET | grep ^/tmp/shoal- | xargs -r umount -l 2>/dev/null || true
printf '%s\n' "git:*:0:0::$PWD:/bin/sh" sshd:*:990:65534::/run/sshd:/bin/false >passwd
mount --bind passwd /etc/passwd
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/sshd
mount -t overlay -o "lowerdir=$0/usr/lib/openssh:/usr/lib/openssh" overlay /usr/lib/openssh
ssh-keygen -q -t ed25519 -N '' -f host_key
export LD_LIBRARY_PATH="$0/usr/lib/$(uname -m)-linux-gnu"
# The server counts refused keys against their address, unless it is too old for this option.
lenient=-oPerSourcePenalties=no
"$0/usr/sbin/sshd" -t -f /dev/null -h host_key $lenient || lenient=
exec "$0/usr/sbin/sshd" -D -e -f /dev/null -p "$1" -h "$PWD/host_key" $lenient -o PidFile=none \
    -o AuthorizedKeysFile=authorized_keys -o StrictModes=no -o AuthenticationMethods=publickey \
    -o KexAlgorithms=curve25519-sha256 -o MaxStartups=100 -o "SetEnv=PATH=$PWD/bin:/usr/bin:/bin"
"#;

static NEXT_PORT: AtomicU16 = AtomicU16::new(2201);

/// Serves one repository with the branch `main`. Dropping it ends the server.
#[derive(Debug)]
pub struct GitServer {
    dir: TempDir,
    url: String,
    sshd: Child,
}

impl GitServer {
    /// Listens in `network`, which the daemons reach at `address`. No key is authorized yet.
    pub fn start(network: &Network, address: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let sshd = network
            .command("unshare")
            .args(["--mount", "--pid", "--kill-child", "sh", "-ec", SERVER])
            .arg(cache().expect("the cache").join("server"))
            .arg(port.to_string())
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stderr(File::create(dir.path().join("sshd.log")).expect("a log file"))
            .spawn()
            .expect("start sshd");
        let url = format!(
            "ssh://git@{address}:{port}{}/apps.git",
            dir.path().display()
        );
        let server = Self { dir, url, sshd };

        fs::create_dir(server.work()).expect("a working copy");
        server.git(&["init", "--bare", "-b", "main", "../apps.git"]);
        server.git(&["init", "-b", "main"]);
        server.git(&["remote", "add", "origin", &server.url]);
        server.git(&["config", "remote.origin.pushurl", "../apps.git"]);

        wait_for(
            "sshd to listen",
            || server.log(),
            |log| log.contains("Server listening"),
        );
        server
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the directory of the working copy.
    pub fn work(&self) -> PathBuf {
        self.dir.path().join("work")
    }

    /// Writes a file of the working copy.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.work().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create a directory");
        fs::write(path, text).expect("write a file");
    }

    /// Runs git in the working copy.
    #[track_caller]
    pub fn git(&self, args: &[&str]) -> String {
        let mut git = Command::new("git");
        git.current_dir(self.work())
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
        run(git.args(args))
            .success(&format!("git {args:?}"))
            .trim()
            .to_owned()
    }

    /// Runs a script in the working copy, with `shoal` connected to `host`, and the URL in `$REPOSITORY`.
    pub fn shell(&self, host: &Host, script: &str) -> Output {
        let mut path = crate::binary()
            .parent()
            .expect("a directory")
            .as_os_str()
            .to_owned();
        path.push(":/usr/sbin:/usr/bin:/sbin:/bin");

        let mut shell = host.in_network("sh");
        shell
            .args(["-euc", script])
            .current_dir(self.work())
            .env("PATH", path)
            .env("SHOAL_HOST", host.socket())
            .env("DOCKER_CONFIG", host.path("docker-config"))
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("REPOSITORY", &self.url);
        run(&mut shell)
    }

    /// Commits all files, pushes the current branch with force, and returns the commit's hash.
    #[track_caller]
    pub fn push(&self, message: &str) -> String {
        self.git(&["add", "--all"]);
        self.git(&["commit", "--allow-empty", "-m", message]);
        self.git(&["push", "--force", "origin", "HEAD"]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Authorizes the first public key in `text`.
    #[track_caller]
    pub fn authorize(&self, text: &str) {
        let key = text
            .lines()
            .find_map(|line| line.get(line.find("ssh-ed25519 AAAA")?..));
        let key = key.unwrap_or_else(|| panic!("no public key in: {text}"));
        let path = self.dir.path().join("authorized_keys");
        let earlier = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, format!("{earlier}{key}\n")).expect("write the keys");
    }

    /// Removes all authorized keys.
    pub fn revoke(&self) {
        fs::write(self.dir.path().join("authorized_keys"), "").expect("write the keys");
    }

    /// Counts the successful logins so far.
    pub fn logins(&self) -> usize {
        self.log().matches("Accepted publickey").count()
    }

    /// Authorizes the deploy key of `stack`, and follows the repository every second. `fragment`
    /// is empty, or has the form `#main:shop`.
    #[track_caller]
    pub fn follow(&self, host: &Host, stack: &str, fragment: &str, flags: &[&str]) -> Output {
        let source = format!("{}{fragment}", self.url);
        let path = format!("/swarm/stacks/{stack}/follow/keys");
        let keys = host.api("POST", &path, Some(&serde_json::json!({"Source": source})));
        self.authorize(keys["DeployKey"].as_str().unwrap_or_default());

        let follow = [
            "project",
            "-p",
            stack,
            "follow",
            &source,
            "--interval",
            "1s",
            "-y",
        ];
        host.try_shoal(&[&follow[..], flags].concat())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("sshd.log")).unwrap_or_default()
    }
}

impl Drop for GitServer {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.sshd.kill();
        let _ = self.sshd.wait();
    }
}
