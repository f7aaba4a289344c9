//! The nodes' side of replication: streams, their remains, and changes of role.

use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::FileExt,
    path::PathBuf,
    process::Command,
};

use cluster_tests::{Cluster, inside, line::shoal, wait_for};

use super::journal::{Journal, directory, is_replicated, lines, wait_volume};

const TABLE_SIZE: usize = 4 << 20;

#[test]
fn moving_a_volume_reuses_its_replica_on_the_target_node() {
    let cluster = Cluster::formed(1, 1);
    let (journal, home, table) = start(&cluster);
    let prepare = "cd /data; chown 70:71 . table; chmod 4750 . table; ln table link";
    inside(&cluster.wait_running(0, "db", 1)[0], &["sh", "-c", prepare]);

    // An interrupted stream leaves a writable subvolume, here with the highest possible epoch.
    let remains = rounds(&cluster, 1 - home).join(format!("{}-1", u64::MAX));
    let mut create = Command::new("btrfs");
    create.args(["-q", "subvolume", "create"]).arg(&remains);
    assert!(create.status().unwrap().success());
    wait_for(
        "the removal of the remains",
        || remains.exists(),
        |exists| !exists,
    );

    for host in [1 - home, home] {
        move_to(&cluster, &journal, host, &table);
        let task = cluster.wait_running(0, "db", 1).remove(0);
        let stat = inside(&task, &["stat", "-c", "%u:%g %a %h", "/data", "/data/link"]);
        assert_eq!(stat.trim(), "70:71 4750 1\n70:71 4750 2");

        wait_volume(&cluster, 0, "the former home's replica", is_replicated);
        assert!(sent_bytes(&cluster) < TABLE_SIZE);
    }
    journal.assert_one_writer();
    assert!(!shoal(cluster.host(0), "volume snapshot ls data").contains("diverged"));
}

#[test]
fn a_periodic_check_repairs_a_damaged_volume_replica() {
    let cluster = Cluster::with_hosts(2, |_, host| host.with_clock());
    cluster.form(1);
    let (journal, home, table) = start(&cluster);

    let path = directory(&cluster, 1 - home, ".replicas/data/image");
    let image = File::options().read(true).write(true).open(path).unwrap();
    let mut block = [0; 4096];
    let offset = (0..1 << 30).step_by(block.len()).find(|offset| {
        image.read_exact_at(&mut block, *offset).unwrap();
        table.starts_with(&block)
    });
    image.write_all_at(&[0; 4096], offset.unwrap()).unwrap();
    image.sync_all().unwrap();

    let before = sent_bytes(&cluster);
    for host in cluster.hosts() {
        host.set_clock(8 * 24 * 3600);
    }
    wait_for(
        "a full copy",
        || sent_bytes(&cluster),
        |sent| *sent >= before + TABLE_SIZE,
    );

    wait_volume(&cluster, 0, "the repaired replica", is_replicated);
    move_to(&cluster, &journal, 1 - home, &table);
}

/// Returns the journal, the home, and the random contents of a file that the replica has received.
fn start(cluster: &Cluster) -> (Journal, usize, Vec<u8>) {
    let journal = Journal::start(cluster, &[]);
    let home = journal.wait("a write", |_| true).host;

    let mut table = vec![0; TABLE_SIZE];
    File::open("/dev/urandom")
        .unwrap()
        .read_exact(&mut table)
        .unwrap();
    fs::write(directory(cluster, home, "data/_data/table"), &table).unwrap();

    wait_for(
        "the first copy",
        || sent_bytes(cluster),
        |sent| *sent >= TABLE_SIZE,
    );
    (journal, home, table)
}

#[track_caller]
fn move_to(cluster: &Cluster, journal: &Journal, host: usize, table: &[u8]) {
    shoal(
        cluster.host(0),
        &format!("volume move data {}", Cluster::hostname(host)),
    );
    journal.wait("a write on the new home", |entry| entry.host == host);

    let (written, kept) = (journal.entries(), lines(cluster, host, "data"));
    assert!(written.iter().all(|entry| kept.contains(&entry.line)));
    assert!(fs::read(directory(cluster, host, "data/_data/table")).unwrap() == table);
}

fn rounds(cluster: &Cluster, replica: usize) -> PathBuf {
    directory(cluster, replica, ".replicas/data/fs/rounds")
}

/// Returns the bytes that the replica has received from the current home.
fn sent_bytes(cluster: &Cluster) -> usize {
    let volume = cluster.host(0).api("GET", "/swarm/volumes/data", None);
    let sent = volume["Replicas"][0]["SentBytes"].as_u64();
    sent.unwrap_or_default().try_into().unwrap()
}
