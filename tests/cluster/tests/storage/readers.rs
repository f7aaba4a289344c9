//! An archive of a volume is complete or fails, whatever happens to the volume meanwhile.

use std::{
    fs,
    io::Read as _,
    path::Path,
    process::{Child, Stdio},
};

use cluster_tests::{
    Cluster, Host, binary,
    line::{load_busybox, shoal, try_shoal},
    wait_for,
};

use super::protect::{QUICK, project};

const EXPORT: &str = "volume export shop_data";
const COPY: &str = "cp shop_db.1:/data -";

/// Deploys a volume whose first file exceeds the buffers between the daemon and a reader.
fn deploy(host: &Host, volume: &str) {
    load_busybox(host);
    shoal(host, &project(host, QUICK, volume));
    shoal(host, "exec shop_db truncate -s 16M /data/ballast");
    shoal(host, "exec shop_db touch /data/last-file");
}

/// A client whose output is not read beyond the first byte.
struct Stalled(Child, [u8; 1]);

impl Stalled {
    fn start(host: &Host, line: &str) -> Self {
        let mut command = host.in_network(binary());
        command
            .args(["--host", &host.socket()])
            .args(line.split(' '));
        let (mut child, mut first) = (command.stdout(Stdio::piped()).spawn().unwrap(), [0]);
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut first)
            .unwrap();
        Self(child, first)
    }

    #[track_caller]
    fn assert_completes(self) {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success());
        assert!(
            output
                .stdout
                .windows(9)
                .rev()
                .any(|name| name == b"last-file")
        );
    }

    #[track_caller]
    fn assert_fails(self, host: &Host) {
        let output = self.0.wait_with_output().unwrap();
        assert!(!output.status.success());

        let path = host.path("short.tar");
        fs::write(&path, [&self.1[..], &output.stdout].concat()).unwrap();
        let import = try_shoal(host, &format!("volume import --input {path} short"));
        // The stream may have ended inside a file, or between two.
        let error = import.refusal("the import");
        assert!(
            error.contains("tar file") || error.contains("is incomplete"),
            "{error}"
        );
    }
}

/// Asserts that `change` makes every reader fail.
#[track_caller]
fn interrupt_readers(host: &Host, change: impl FnOnce()) {
    let readers = [EXPORT, COPY].map(|line| Stalled::start(host, line));
    change();
    for reader in readers {
        reader.assert_fails(host);
    }
}

#[test]
fn readers_fail_when_their_volume_is_converted_restored_or_removed() {
    let host = Host::local();
    deploy(&host, "");

    interrupt_readers(&host, || {
        shoal(&host, &project(&host, QUICK, "x-protect: true"));
    });

    shoal(&host, "volume snapshot create shop_data saved");
    interrupt_readers(&host, || {
        shoal(&host, "volume restore shop_data --from saved");
    });

    host.wait_running("shop_db", 1);
    interrupt_readers(&host, || {
        shoal(&host, "project -p shop rm --volumes --yes");
    });
}

#[test]
fn readers_fail_when_a_move_turns_their_volume_into_a_replica() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    load_busybox(cluster.host(1));
    shoal(host, "node update --availability pause node2");
    deploy(host, "x-protect: true");
    shoal(host, "node update --availability active node2");

    interrupt_readers(host, || {
        shoal(host, "volume move shop_data node2");
        let copy = Path::new(&host.data_root()).join("volumes/shop_data");
        wait_for("the demotion", || copy.exists(), |exists| !exists);
    });
    Stalled::start(host, EXPORT).assert_completes();
}

#[test]
fn readers_complete_when_only_the_container_stops() {
    let host = Host::local();
    deploy(&host, "");

    let readers = [EXPORT, COPY].map(|line| Stalled::start(&host, line));
    shoal(&host, "project -p shop scale db=0");
    for reader in readers {
        reader.assert_completes();
    }
}
