//! Host paths that change or vanish beside a running project.

use std::{fs, process::Command};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::Project;

fn compose(command: &str, mounts: &str) -> String {
    format!(
        "name: app
services:
  db:
    image: busybox:1
    command: [sh, -c, '{command}; exec httpd -f -p 5432']
    volumes: [{mounts}]
    restart: always
    stop_grace_period: 0s
    deploy: {{update_config: {{monitor: 200ms}}, restart_policy: {{delay: 200ms}}}}
"
    )
}

impl Project {
    #[track_caller]
    fn await_output(&self, line: &str, text: &str) {
        wait_for(
            text,
            || try_shoal(&self.0, line).stdout,
            |output| output.contains(text),
        );
    }

    fn init_backups(&self) {
        let (target, key) = (self.0.path("backups"), self.0.path("key"));
        fs::create_dir(&target).unwrap();
        shoal(
            &self.0,
            &format!("backup init {target} --recovery-file {key}"),
        );
    }

    fn crash(&self) {
        let id = shoal(&self.0, "ps --quiet --filter name=app_db");
        shoal(&self.0, &format!("kill {id}"));
    }
}

#[test]
fn a_moved_project_waits_for_a_deployment_from_its_new_directory() {
    let project = Project::new(&compose("true", "./data:/data"));
    let host = &project.0;
    project.deploy("--safe");
    project.write("data/rows", "order");

    fs::rename(host.path("app"), host.path("moved")).unwrap();
    let rename = format!(
        "project -f {} rename new --yes",
        host.path("moved/compose.yaml")
    );
    refused(&try_shoal(host, &rename), "--accept detach:");
    project.crash();
    project.await_output("status", "no longer exists");
    refused(&try_shoal(host, &rename), "--accept detach:");
    assert!(!fs::exists(host.path("app")).unwrap());

    let deploy = format!("deploy --safe -f {}", host.path("moved/compose.yaml"));
    let accept = format!("--accept detach:{}", host.path("app/data"));
    refused(&try_shoal(host, &deploy), &accept);
    shoal(host, &format!("{deploy} {accept}"));
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "order");

    shoal(host, "project -p app rm --yes");
    fs::remove_dir_all(host.path("moved/data")).unwrap();
    shoal(host, &deploy);
    assert_eq!(shoal(host, "exec app_db ls /data"), "");
}

#[test]
fn a_service_waits_for_its_unmounted_disk() {
    let project = Project::new(&compose("true", "./data:/data"));
    let (host, data) = (&project.0, project.0.path("app/data"));
    let on_node = |script: &str| {
        let pid = host.daemon_pid().to_string();
        let status = Command::new("nsenter")
            .args(["-t", &pid, "-m", "sh", "-c", script])
            .status();
        assert!(status.unwrap().success(), "{script}");
    };
    let mount = format!("mkdir -p {data} && mount -t tmpfs disk {data} && echo order >{data}/rows");
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "hidden");
    on_node(&mount);
    project.deploy("--safe");

    on_node(&format!("umount {data}"));
    project.crash();
    project.await_output("status", "nothing is mounted at");
    project.init_backups();
    refused(&try_shoal(host, "backup run"), "nothing is mounted at");

    // New services, as those of a rename, do not start on the hidden files either.
    shoal(host, "project -p app rm --yes");
    refused(&project.try_deploy("--safe"), "nothing is mounted at");

    on_node(&mount);
    project.deploy("--safe");
    project.await_output("exec app_db cat /data/rows", "order");
    on_node(&format!("umount {data}"));
}

#[test]
fn a_backup_fails_while_the_task_writes_to_another_directory() {
    let project = Project::new(&compose("true", "./data:/data"));
    let host = &project.0;
    project.deploy("--safe");
    project.write("data/rows", "order");

    fs::rename(host.path("app/data"), host.path("original")).unwrap();
    fs::create_dir(host.path("app/data")).unwrap();
    project.write("data/rows", "older");
    refused(
        &project.try_deploy("--safe"),
        "a restart would leave those files behind",
    );
    project.init_backups();

    refused(
        &try_shoal(host, "backup run"),
        "still writes to the original directory",
    );
}

#[test]
fn status_reports_a_directory_that_is_replaced_long_after_the_deployment() {
    let host = Host::new().unwrap().with_clock().unwrap().into_local();
    let mut project = Project::on(host, &compose("true", "./data:/data"));
    let (data, original) = (project.0.path("app/data"), project.0.path("original"));
    project.deploy("--safe");
    project.write("data/rows", "order");

    // A new leader does not check a project whose tasks have run for a while.
    project.0.kill_daemon();
    project.0.set_clock(600);
    project.0.start();
    project.await_output("status", "No problems");

    fs::rename(&data, &original).unwrap();
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "older");
    project.await_output("status", "a restart would leave those files behind");

    fs::remove_dir_all(&data).unwrap();
    fs::rename(&original, &data).unwrap();
    project.await_output("status", "No problems");
}

#[test]
fn a_deleted_directory_is_reported_as_deleted_until_that_is_accepted() {
    let project = Project::new(&compose("true", "./data:/data"));
    let (host, data) = (&project.0, project.0.path("app/data"));
    let check = "project -p app check";
    project.deploy("--safe");

    for _ in 0..2 {
        fs::remove_dir_all(&data).unwrap();
        refused(&try_shoal(host, check), &format!("{data} was deleted"));
        shoal(host, &format!("{check} --accept lost:app_db:/data"));
        shoal(host, check);

        // A restart leaves nothing behind, and ends the acceptance.
        fs::create_dir(&data).unwrap();
        shoal(host, "project -p app restart --safe");
    }
}

#[test]
fn a_new_task_does_not_leave_the_writes_to_a_replaced_directory_behind() {
    let project = Project::new(&compose("true", "./data:/data"));
    let (host, data) = (&project.0, project.0.path("app/data"));
    project.deploy("--safe");
    project.write("data/rows", "order");

    fs::rename(&data, host.path("original")).unwrap();
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "older");
    project.await_output("status", "a restart would leave those files behind");
    project.write("compose.yaml", &compose("echo changed", "./data:/data"));
    let accept = format!("--accept detach:{data}");
    refused(&project.try_deploy("--safe"), &accept);
    refused(&try_shoal(host, "project -p app restart --safe"), &accept);
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "order");

    project.deploy(&format!("--safe {accept}"));
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "older");
    project.await_output("status", "No problems");
}

#[test]
fn a_replaced_directory_is_reported_while_any_replica_writes_to_it() {
    let file = compose("true", "./data:/data").replace("deploy: {", "deploy: {replicas: 2, ");
    let project = Project::new(&file);
    let (host, data) = (&project.0, project.0.path("app/data"));
    project.deploy("--yes");
    project.write("data/rows", "order");

    fs::rename(&data, host.path("original")).unwrap();
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "older");
    shoal(host, "kill app_db.1");
    project.await_output("exec app_db.1 cat /data/rows", "older");
    wait_for(
        "a failed check",
        || try_shoal(host, "project -p app check"),
        |output| format!("{output:?}").contains("a restart would leave those files behind"),
    );

    shoal(host, "kill app_db.2");
    project.await_output("exec app_db.2 cat /data/rows", "older");
    project.await_output("status", "has left behind the files");
    shoal(host, "project -p app check --accept lost:app_db:/data");
    project.await_output("status", "No problems");
}

#[test]
fn a_replaced_directory_is_reported_after_its_task_has_ended_until_it_is_back() {
    let mut project = Project::new(&compose("true", "./data:/data"));
    let (data, original) = (project.0.path("app/data"), project.0.path("original"));
    let (check, problem) = ("project -p app check", "has left behind the files");
    project.deploy("--safe");
    project.write("data/rows", "order");

    fs::rename(&data, &original).unwrap();
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "older");
    project.await_output("status", "a restart would leave those files behind");

    project.crash();
    project.await_output("exec app_db cat /data/rows", "older");
    project.await_output("status", problem);

    project.0.kill_daemon();
    project.0.start();
    let host = &project.0;
    shoal(host, "project -p app stop");
    refused(&try_shoal(host, "project -p app start"), problem);
    refused(&try_shoal(host, check), problem);
    project.await_output("status", problem);

    shoal(host, "project -p app stop");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&original, &data).unwrap();
    shoal(host, "project -p app start --safe");
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "order");
    shoal(host, check);
    project.await_output("status", "No problems");
}

/// Returns a project whose task has crashed after its directory was replaced.
fn with_files_left_behind() -> Project {
    let project = Project::new(&compose("true", "./data:/data"));
    let (host, data) = (&project.0, project.0.path("app/data"));
    project.deploy("--safe");
    project.write("data/rows", "order");

    fs::rename(&data, host.path("original")).unwrap();
    fs::create_dir(&data).unwrap();
    project.write("data/rows", "older");
    refused(&try_shoal(host, "project -p app check"), "no longer at");
    project.crash();
    project.await_output("status", "has left behind the files");
    project
}

#[test]
fn files_that_were_left_behind_are_reported_after_a_restore_and_a_rename() {
    let project = with_files_left_behind();
    let (host, problem) = (&project.0, "has left behind the files");
    project.init_backups();
    shoal(host, "backup run");

    refused(&try_shoal(host, "project -p app restore --safe"), problem);
    let rename = format!(
        "project -f {} rename new --yes",
        host.path("app/compose.yaml")
    );
    refused(&try_shoal(host, &rename), problem);
    refused(&try_shoal(host, "project -p new check"), problem);

    shoal(host, "project -p new check --accept lost:new_db:/data");
    wait_for(
        "the end of the problem",
        || try_shoal(host, "status").stdout,
        |text| !text.contains(problem),
    );
}

#[test]
fn files_that_were_left_behind_are_reported_and_accepted_without_a_task() {
    let project = with_files_left_behind();
    let (host, problem) = (&project.0, "has left behind the files");

    refused(&try_shoal(host, "project -p app scale db=0"), problem);
    host.wait_running("app_db", 0);
    refused(&try_shoal(host, "project -p app check"), problem);
    project.await_output("status", problem);

    shoal(host, "project -p app check --accept lost:app_db:/data");
    shoal(host, "project -p app scale --safe db=1");
    project.await_output("status", "No problems");
}

#[test]
fn a_replaced_file_is_reported_once_the_task_writes_to_the_original() {
    let project = Project::new(&compose("true", "./app.db:/app.db"));
    let host = &project.0;
    project.write("app.db", "order");
    project.deploy("--safe");

    project.write("copy", "order");
    fs::rename(host.path("app/copy"), host.path("app/app.db")).unwrap();
    shoal(host, "project -p app check");

    shoal(host, "exec app_db touch /app.db");
    project.await_output("status", "a restart would leave those files behind");
    project.write("app.db", "changed on the host");
    refused(
        &try_shoal(host, "project -p app restart --safe"),
        &format!("--accept detach:{}", host.path("app/app.db")),
    );
}

#[test]
fn a_restore_names_the_moved_directory_that_its_undo_would_lack() {
    let project = Project::new(&compose("true", "./data:/data"));
    let (host, data) = (&project.0, project.0.path("app/data"));
    project.deploy("--safe");
    project.write("data/rows", "first");
    project.init_backups();
    shoal(host, "backup run");

    project.write("data/rows", "second");
    fs::rename(&data, host.path("moved")).unwrap();
    let restore = "project -p app restore --safe";
    refused(
        &try_shoal(host, restore),
        &format!("--accept detach:{data}"),
    );

    fs::rename(host.path("moved"), &data).unwrap();
    shoal(host, restore);
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "first");
    shoal(host, &format!("{restore} --undo"));
    assert_eq!(shoal(host, "exec app_db cat /data/rows"), "second");
}

#[test]
fn a_deployment_applies_an_edit_of_mounted_configuration_once() {
    let project = Project::new(&compose(
        "cp /etc/db.conf /loaded",
        "./db.conf:/etc/db.conf, ./data:/data",
    ));
    project.write("db.conf", "first");
    project.deploy("--safe");

    project.write("db.conf", "second");
    contains_all(&project.deploy("--safe"), &["restarts to read ./db.conf"]);
    assert_eq!(shoal(&project.0, "exec app_db cat /loaded"), "second");

    project.write("db.conf", "second");
    project.write("data/state.yaml", "written");
    contains_all(&project.deploy("--safe"), &["No changes"]);

    // The undo starts a task with the edited file, so the return to the recorded one is an edit too.
    let file = fs::read_to_string(project.0.path("app/compose.yaml")).unwrap();
    project.write("compose.yaml", &format!("{file}  broken: {{image: 'busybox:1', pre_start: [{{command: /missing}}], depends_on: [db]}}"));
    project.write("db.conf", "third");
    refused(&project.try_deploy("--safe"), "previous versions");
    project.write("compose.yaml", &file);
    project.write("db.conf", "second");
    project.deploy("--safe");
    assert_eq!(shoal(&project.0, "exec app_db cat /loaded"), "second");

    project.write("db.conf", "temporary");
    shoal(&project.0, "project -p app restart");
    project.write("db.conf", "second");
    contains_all(&project.deploy("--safe"), &["restarts to read"]);

    project.deploy("--safe --rollback 1");
    project.write("db.conf", "first");
    project.deploy("--safe");
    assert_eq!(shoal(&project.0, "exec app_db cat /loaded"), "first");
}

#[test]
fn a_point_of_all_data_does_not_omit_an_absolute_path() {
    let project = Project::new("");
    let (host, data) = (&project.0, project.0.path("elsewhere"));
    let write = |command: &str| {
        project.write(
            "compose.yaml",
            &(compose(command, &format!("{data}:/data")) + "x-restore-points: all"),
        );
    };
    write("echo start >>/data/log");
    project.deploy("--safe");

    write("touch /data/migrated");
    let failed = project.try_deploy("--safe");
    refused(&failed, &format!("shoal backup include {data}"));
    assert!(!failed.stderr.contains("--with-data"), "{failed:?}");
    shoal(host, &format!("backup include {data}"));
    contains_all(&project.deploy("--safe"), &["Created restore point"]);

    project.deploy("--rollback --with-data --yes");
    assert_eq!(shoal(host, "exec app_db ls /data"), "log\n");
}

#[test]
fn a_subpath_of_a_bound_volume_does_not_count_as_replaced() {
    let project = Project::new("");
    let (host, device) = (&project.0, project.0.path("device"));
    fs::create_dir_all(format!("{device}/db")).unwrap();
    let service = compose(
        "true",
        "{type: volume, source: data, target: /data, volume: {subpath: db}}",
    );
    project.write(
        "compose.yaml",
        &format!(
            "{service}volumes: {{data: {{driver_opts: {{type: none, o: bind, device: {device}}}}}}}"
        ),
    );

    project.deploy("--safe");
    shoal(host, "project -p app check");
}
