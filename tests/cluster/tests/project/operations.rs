//! The operations that share the survey, the hazards and the lease of a project.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _, Write as _},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    sync::{Arc, Mutex},
    thread,
};

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::variables::run;

const DATABASE: &str = r"
  db:
    image: postgres:15
    entrypoint: [sh, -c, 'httpd -f; exec postgres']
    restart: always
    stop_grace_period: 0s
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {update_config: {monitor: 200ms}}";
const WEB: &str = r"
  web:
    image: busybox:1
    command: httpd -f
    stop_grace_period: 0s
    x-routes: ['http://shop.test:80']
    deploy: {update_config: {monitor: 200ms}}";
const AGENT: &str = r"
  agent:
    image: busybox:1
    command: httpd -f
    stop_grace_period: 0s
    depends_on: [db]
    volumes: ['state:/state']
    deploy: {mode: global, update_config: {monitor: 200ms}}";
const ROW: &str = "/var/lib/postgresql/data/row";

fn write(host: &Host, services: &[&str]) {
    let text = format!(
        "name: shop\nservices:{}\nvolumes: {{data: , state: }}\nx-restore-points: all",
        services.concat()
    );
    fs::write(host.path("compose.yaml"), text).unwrap();
}

fn shop(services: &[&str]) -> Host {
    let host = Host::local();
    load_busybox(&host);
    shoal(&host, "tag busybox:1 postgres:15");
    write(&host, services);
    run(&host, "deploy --safe --no-check");
    run(&host, &format!("project exec db touch {ROW}"));
    host
}

fn containers(host: &Host) -> usize {
    shoal(host, "ps -q").lines().count()
}

#[test]
fn a_stopped_project_keeps_its_data_and_history_and_is_no_problem() {
    let host = &shop(&[DATABASE, WEB, AGENT]);
    let list = || {
        shoal(
            host,
            "project ls --format {{.Name}},{{.State}},{{.URL}},{{.Release}},{{.LastBackup}}",
        )
    };
    wait_for("the list", list, |text| {
        text == "shop,running,http://shop.test,1,never\n"
    });
    run(host, "project exec agent touch /state/row");

    for _ in 0..2 {
        run(host, "project stop");
    }
    assert_eq!(containers(host), 0);
    contains_all(&list(), &["shop,stopped,http://shop.test,1"]);
    contains_all(&shoal(host, "status"), &["No problems"]);
    refused(
        &try_shoal(host, "project -p shop scale web=2"),
        "shoal project -p shop start",
    );

    refused(&try_shoal(host, "project -p shop fork copy"), "is stopped");

    run(host, "project start");
    run(host, &format!("project exec db cat {ROW}"));
    run(host, "project exec agent cat /state/row");
    contains_all(&run(host, "deploy --plan"), &["No changes"]);

    run(host, "project stop");
    contains_all(
        &run(host, "deploy --safe --no-check"),
        &["Start service shop_db", "(deployment 1)"],
    );
    assert_eq!(containers(host), 3);
}

#[test]
fn no_project_command_starts_a_second_database_server_unless_that_is_accepted() {
    let host = &shop(&[DATABASE, WEB]);
    let assert_refused = |line: &str| refused(&try_shoal(host, line), "--accept writers:shop_data");
    assert_refused("project -p shop scale db=2");

    // The database moves to another project while its first one is stopped.
    run(host, "project stop");
    let file = host.path("infra.yaml");
    fs::write(
        &file,
        format!("services:{DATABASE}\nvolumes: {{data: {{name: shop_data, external: true}}}}"),
    )
    .unwrap();
    shoal(host, &format!("deploy --safe -p infra -f {file}"));
    assert_refused("project -p shop start");
    run(host, "project stop");

    write(host, &[WEB]);
    run(host, "deploy --safe --prune --no-check");
    assert_refused("deploy -p shop --rollback --safe");
    assert_eq!(containers(host), 2);

    shoal(
        host,
        "service update -d --replicas 2 --label-add shoal.writers=many infra_db",
    );
    host.wait_running("infra_db", 2);
}

#[test]
fn a_stored_data_directory_is_a_hazard_whenever_it_changes() {
    let host = &shop(&[DATABASE]);
    let env = |line: &str| {
        try_shoal(
            host,
            &format!("project -p shop env {line} --safe --service db"),
        )
    };
    let hazard = "--accept detach:shop_data";

    refused(&env("set PGDATA=/var/lib/postgresql/data/a"), hazard);
    env(&format!("set PGDATA=/var/lib/postgresql/data/a {hazard}")).success("env set");
    refused(&env("set PGDATA=/var/lib/postgresql/data/b"), hazard);
    refused(&env("unset PGDATA"), hazard);
    env("set OTHER=1").success("env set");
    run(host, "project restart --safe");
}

#[test]
fn services_can_be_scaled_side_by_side() {
    let host = &shop(&[DATABASE, WEB]);
    thread::scope(|scope| {
        scope.spawn(|| run(host, "project scale web=3"));
        run(host, "project scale db=0");
    });
    assert_eq!(containers(host), 3);
    let history = run(host, "project history");
    contains_all(&history, &["web to 3", "db to 0"]);
    assert_eq!(history.lines().count(), 4, "{history}");
}

#[test]
fn a_rename_keeps_the_live_image_and_the_old_name_stays_down() {
    let host = &shop(&[DATABASE]);
    let image = |name: &str| {
        host.json(&["service", "inspect", name])[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].clone()
    };
    let live = image("shop_db");

    // The tag now names a newer build, as after a rollback.
    shoal(host, "create --name newer busybox:1 true");
    shoal(host, "commit newer postgres:15");
    run(host, "project restart");
    contains_all(
        &run(host, "project rename --yes store"),
        &["Preparing the copy of volume shop_data"],
    );
    assert_eq!(image("store_db"), live);

    let file = host.path("compose.yaml");
    refused(
        &try_shoal(host, &format!("stack deploy -c {file} shop")),
        "is now called store",
    );
}

/// The number of reads of each path since the client's first change. `None` before that.
type Reads = Arc<Mutex<Option<BTreeMap<String, u32>>>>;

/// Relays one connection, and breaks it at every fourth list of tasks or state of a removal.
fn relay(mut client: UnixStream, daemon: &str, reads: &Reads) -> io::Result<()> {
    let mut server = UnixStream::connect(daemon)?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));

    let mut buffer = [0; 8192];
    loop {
        let length = client.read(&mut buffer)?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        let path = text.split([' ', '?']).nth(1).unwrap_or_default();
        let is_poll =
            text.starts_with("GET ") && (path.ends_with("/tasks") || path.ends_with("/removal"));

        let mut reads = reads.lock().unwrap();
        let is_removal = text.starts_with("POST ") && path.ends_with("/removal");
        if is_removal || text.starts_with("DELETE ") || path.ends_with("/leases/create") {
            reads.get_or_insert_default();
        }
        let count = reads.as_mut().filter(|_| is_poll).map(|all| {
            *all.entry(path.to_owned())
                .and_modify(|count| *count += 1)
                .or_default()
        });
        drop(reads);

        if length == 0 || count.is_some_and(|count| count % 4 == 0) {
            return server.shutdown(Shutdown::Both);
        }
        server.write_all(&buffer[..length])?;
    }
}

#[test]
fn the_waits_of_each_operation_survive_lost_responses() {
    let host = &shop(&[DATABASE]);
    let (socket, reads) = (host.path("relay"), Reads::default());
    let (listener, shared) = (UnixListener::bind(&socket).unwrap(), reads.clone());
    let daemon = host.socket().replace("unix://", "");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (daemon, reads) = (daemon.clone(), shared.clone());
            thread::spawn(move || relay(client, &daemon, &reads));
        }
    });

    for line in [
        "restart",
        "stop",
        "start",
        "scale db=0",
        "scale db=1",
        "rename --yes store",
        "-p store rm --yes",
        "rm --volumes --yes",
    ] {
        *reads.lock().unwrap() = None;
        let output = host
            .in_network(cluster_tests::binary())
            .args(["--host", &format!("unix://{socket}"), "project"])
            .args(line.split(' '))
            .env("DOCKER_CONFIG", host.path("config"))
            .current_dir(host.dir())
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        contains_all(
            &String::from_utf8_lossy(&output.stderr),
            &["Retrying after an error"],
        );
    }
}

mod backups_slow {
    use super::*;

    #[test]
    fn a_point_from_the_time_of_a_rename_restores_a_running_project() {
        let host = &shop(&[DATABASE]);
        run(host, "project rename --yes store");
        shoal(host, "project -p store rm --volumes --yes");
        let outside = tempfile::tempdir().unwrap();
        let [target, key] =
            ["backups", "key"].map(|name| format!("{}/{name}", outside.path().display()));
        fs::create_dir(&target).unwrap();
        shoal(host, &format!("backup init {target} --recovery-file {key}"));
        shoal(host, "backup run");
        run(host, "project rename --yes --undo store");

        run(host, "project restore --yes");
        run(host, &format!("project exec db cat {ROW}"));
    }
}
