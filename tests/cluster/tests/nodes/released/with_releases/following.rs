//! A project that release 0.5.0 has followed.

use cluster_tests::{
    GitServer, Host, binary,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use super::release;

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn it_keeps_following_and_its_data_directory_becomes_writable() {
    let programs = tempfile::tempdir().unwrap();
    let mut host = Host::new().unwrap();
    host.set_binary(&release("0.5.0", programs.path()));
    let mut host = host.into_local();
    load_busybox(&host);

    let git = GitServer::start(host.network(), "127.0.0.1");
    let publish = |version: u32| {
        git.write("live.yaml", &format!("services: {{web: {{image: 'busybox:1', command: sleep 1000, stop_signal: SIGKILL, user: '1000', profiles: [on], environment: [V={version}], volumes: ['./uploads:/uploads', './crontab:/crontab:ro']}}}}"));
        git.push("Release");
    };
    git.write("uploads/.gitkeep", "");
    git.write("crontab", "# No jobs");
    publish(1);
    git.follow(
        &host,
        "shop",
        "",
        &["--allow=image=busybox", "--profile=on", "-f", "live.yaml"],
    )
    .success("follow");
    let can_write = |host: &Host| {
        try_shoal(host, "exec shop_web touch /uploads/photo")
            .status
            .success()
    };
    assert!(!can_write(&host));
    let tasks = host.task_pids("shop_web");

    host.stop_daemon();
    host.set_binary(&binary());
    host.start();
    wait_for("the repair", || can_write(&host), |can| *can);
    let owner = || shoal(&host, "exec shop_web stat -c %u:%g /crontab");
    wait_for("the file's owner", owner, |owner| owner == "0:0\n");
    git.write("README", "Changes no service");
    git.push("Explain");
    shoal(&host, "project -p shop sync");
    assert_eq!(host.task_pids("shop_web"), tasks);

    publish(2);
    shoal(&host, "project -p shop sync");
    contains_all(&shoal(&host, "exec shop_web env"), &["V=2"]);
    shoal(&host, "exec shop_web rm /uploads/photo");
}
