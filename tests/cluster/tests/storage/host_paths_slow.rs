//! A project's `./data` returns with its project, and on a new server.

use cluster_tests::{S3, Servers, busybox_tar, line::contains_all};

use super::host_paths::PROJECT;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_data_directory_on_its_own_file_system_survives_the_loss_of_its_project_and_its_server() {
    let servers = Servers::new(2);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    let sh = |script: &str| servers.try_sh(script).success(script);
    let (old, new) = (servers.server(0), servers.server(1));
    let busybox = busybox_tar(servers.home()).unwrap();
    sh("shoal node add --no-check root@node1");
    sh(&format!("shoal import {} busybox:1", busybox.display()));

    old.sh("mkdir -p /srv/app/data && mount -t tmpfs -o size=16m tmpfs /srv/app/data");
    let project = PROJECT
        .replace("'./src:/src'", "'cache:/cache'")
        .replace("'true'", "'test -e /data/rows'")
        + "volumes: {cache: {}}";
    old.write("/srv/app/compose.yaml", &project);
    old.sh("cd /srv/app && echo saved >data/rows && shoal deploy --yes");
    let credentials = S3::CREDENTIALS
        .map(|(key, value)| format!("{key}={value}"))
        .join(" ");
    sh("shoal backup exclude shop_cache");
    sh(&format!(
        "{credentials} shoal backup init {} --recovery-file rec && shoal backup run",
        s3.target()
    ));
    sh("shoal backup verify --start $(shoal backup ls --quiet | grep host-path)");

    for accident in ["true", "shoal stack rm --volumes --yes shop"] {
        old.sh(&format!("echo later >/srv/app/data/rows && {accident}"));
        let plan = sh("shoal project -p shop restore --yes --at 0s");
        contains_all(&plan, &["all files in /srv/app/data"]);
        assert_eq!(sh("shoal exec shop_db cat /data/rows"), "saved\n");

        if accident == "true" {
            sh("shoal project -p shop restore --yes --undo");
            assert_eq!(old.sh("cat /srv/app/data/rows"), "later\n");
            old.sh("echo saved >/srv/app/data/rows && shoal backup run");
        }
    }

    old.wipe();
    new.write("/srv/app/data/rows", "newer");
    sh("shoal recover --yes --timeout 0 rec root@node2 2>&1 | grep 'newer files'");
    assert_eq!(new.sh("cat /srv/app/data/rows; rm -r /srv/app"), "newer");
    sh("shoal recover --yes rec root@node2");
    assert_eq!(
        new.sh("cat /srv/app/data/rows; shoal exec shop_db cat /data/rows"),
        "saved\nsaved\n"
    );
    contains_all(&sh("shoal backup run"), &["shop_data.host-path"]);
}
