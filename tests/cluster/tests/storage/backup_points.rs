//! The restore points that backups take of a project.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::{Value, json};

use super::{
    protect::{QUICK, project},
    restic::{init_directory, recovery_key, sh},
};

/// Runs restic on a repository without Shoal. `rest` may continue with a pipe.
pub(super) fn restic(host: &Host, repository: &str, rest: &str) -> String {
    let key = recovery_key(host);
    sh(
        host.dir(),
        &format!("RESTIC_PASSWORD={key} restic --no-cache --no-lock -r target/{repository} {rest}"),
    )
}

pub(super) fn newest_point(host: &Host) -> Value {
    serde_json::from_str(&restic(
        host,
        "projects/shop",
        "dump latest cluster.tar | tar -xO point.json",
    ))
    .unwrap()
}

#[test]
fn a_point_is_readable_with_restic_and_outlasts_its_project() {
    let host = &Host::local();
    load_busybox(host);
    init_directory(host);
    let deploy = project(host, QUICK, "");
    shoal(host, "project -p shop env set PASSWORD=swordfish");
    shoal(host, &deploy);
    host.shoal(&["exec", "shop_db", "sh", "-c", "echo order >/data/rows"]);

    let saved = shoal(host, "backup run shop_data");
    let point = newest_point(host);
    let id = point["volumes"]["shop_data"]["Backup"]["id"]
        .as_str()
        .unwrap();
    assert_eq!(saved, format!("shop_data: saved 6B as backup {id:.12}\n"));
    assert_eq!(point["missing"], json!({}));
    assert_eq!(
        restic(host, "volumes/shop_data", &format!("dump {id} /data/rows")),
        "order\n"
    );
    let files = restic(
        host,
        "projects/shop",
        "dump latest cluster.tar | tar -xO secrets services",
    );
    contains_all(&files, &["swordfish", "shop_db"]);
    assert_eq!(shoal(host, "backup ls -q"), "shop_data\n_cluster\n");
    assert_eq!(shoal(host, "backup ls -q --projects"), "_project.shop\n");

    shoal(host, "project rm -p shop --volumes --yes");
    let from = format!("--from {id:.12}");
    contains_all(
        &shoal(host, &deploy),
        &[
            "shoal project restore",
            "shoal volume restore shop_data",
            &from,
        ],
    );
    wait_for(
        "a point",
        || try_shoal(host, "backup run shop"),
        |run| run.status.success(),
    );
    refused(
        &try_shoal(host, "volume restore shop_data --from latest"),
        &from,
    );
    for name in ["shop", "shop_data"] {
        let list = shoal(host, &format!("backup ls {name}"));
        let marks: Vec<_> = list
            .lines()
            .map(|line| line.contains("before removal"))
            .collect();
        assert!(marks[1] && marks.ends_with(&[false]), "{list}");
    }
}

#[test]
fn an_unchanged_layer_is_not_read_again_and_restic_alone_restores_it() {
    let host = &Host::local();
    sh(
        host.dir(),
        "head -c 8M /dev/urandom >blob; tar -cf image.tar blob",
    );
    shoal(host, &format!("import {} big", host.path("image.tar")));
    let id = shoal(host, "image inspect --format {{.Id}} big");
    shoal(
        host,
        "service create --detach --replicas 0 --name big big /blob",
    );
    init_directory(host);

    // The counter includes the children that have exited.
    let counter = format!("awk '/rchar/ {{print $2}}' /proc/{}/io", host.daemon_pid());
    let read = || sh(host.dir(), &counter).trim().parse::<u64>().unwrap();
    let [first, second] = [(); 2].map(|()| {
        let before = read();
        shoal(host, "backup run _cluster");
        (read() - before) >> 20
    });
    assert!(first >= 8 && second < 4, "{first} MiB, then {second} MiB");

    restic(host, "cluster", "restore latest --target out");
    sh(
        host.dir(),
        "cd out; tar -xf cluster.tar; tar -cf ../saved.tar oci-layout index.json manifest.json blobs",
    );
    let loaded = shoal(
        &Host::local(),
        &format!("load --input {}", host.path("saved.tar")),
    );
    contains_all(&loaded, &[id.trim()]);
}
