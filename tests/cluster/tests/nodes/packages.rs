//! The binary packages. They contain a small wrapper that runs the binary under test.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use cluster_tests::{Manual, binary};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn refused(output: &Output, message: &str) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains(message), "{stderr}");
}

#[test]
fn every_release_package_contains_the_required_files() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("shoal");
    let script = format!("#!/bin/sh\nexec {} \"$@\"\n", binary().display());
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    run(Command::new(root().join("tests/restic.sh"))
        .arg("/bin/true")
        .arg(root().join("deploy/package.sh"))
        .arg("--binary")
        .arg(&program)
        .env("NOTICES", root().join("LICENSE"))
        .env("OUT", directory.path().join("out")));
    let made = |end: &str| {
        let files = fs::read_dir(directory.path().join("out")).unwrap();
        let mut paths = files.map(|file| file.unwrap().path());
        paths
            .find(|path| path.to_string_lossy().ends_with(end))
            .unwrap()
    };

    let package = run(Command::new("dpkg-deb").arg("--contents").arg(made(".deb")));
    let rpm = run(Command::new("rpm")
        .arg("--dbpath")
        .arg(directory.path().join("rpmdb"))
        .arg("-qlp")
        .arg(made(".rpm")));
    for path in [
        "/usr/bin/shoal",
        "/usr/bin/shoal-restic",
        "/usr/lib/systemd/system/shoal.service",
        "/usr/share/man/man1/shoal-service-create.1.gz",
        "/usr/share/bash-completion/completions/shoal",
        "/usr/share/zsh/site-functions/_shoal",
        "/usr/share/doc/shoal/copyright",
        "/usr/share/doc/shoal/THIRD-PARTY-NOTICES",
        "/usr/share/doc/shoal/docs/operations.md",
    ] {
        assert!(package.contains(path), "{path} is not in\n{package}");
        assert!(rpm.contains(path), "{path} is not in\n{rpm}");
    }

    assert!(!package.contains("/usr/bin/docker"), "{package}");
    let depends = run(Command::new("dpkg-deb")
        .arg("--field")
        .arg(made(".deb"))
        .arg("Depends"));
    assert!(depends.contains("ca-certificates"), "{depends}");

    // A laptop's archive has the Linux program under the name that `node add` looks for.
    let clients = directory.path().join("clients");
    run(Command::new(root().join("deploy/package-client.sh"))
        .arg("windows-x86_64")
        .args([program, made(".tar.gz")])
        .env("OUT", &clients));
    let archive = fs::read_dir(clients).unwrap().next().unwrap().unwrap();
    let files = run(Command::new("tar").arg("-tf").arg(archive.path()));
    let linux = format!("/shoal-linux-{}\n", std::env::consts::ARCH);
    assert!(
        files.contains("/shoal.exe\n")
            && files.contains(&linux)
            && files.contains("/restic-linux-"),
        "{files}"
    );

    // Install from the archive into a temporary directory.
    let target = directory.path().join("target");
    run(Command::new("tar")
        .arg("-xzf")
        .arg(made(".tar.gz"))
        .arg("-C")
        .arg(directory.path()));
    let unpacked = fs::read_dir(directory.path()).unwrap();
    let unpacked = unpacked
        .map(|entry| entry.unwrap().path())
        .find(|path| path.join("install.sh").exists())
        .unwrap();
    run(Command::new(unpacked.join("install.sh")).env("DESTDIR", &target));
    let installed = run(Command::new(target.join("usr/local/bin/shoal")).arg("--version"));
    assert!(installed.starts_with("shoal "), "{installed}");
    let unit = fs::read_to_string(target.join("etc/systemd/system/shoal.service")).unwrap();
    assert!(
        unit.contains("ExecStart=/usr/local/bin/shoal daemon"),
        "{unit}"
    );
    assert!(target.join("usr/local/share/man/man1/shoal.1").exists());
    assert!(target.join("usr/local/bin/shoal-uninstall").exists());
    run(&mut Command::new(target.join("usr/local/bin/shoal-restic")));
    let link = fs::read_link(target.join("usr/local/bin/docker")).unwrap();
    assert_eq!(link, Path::new("shoal"));

    let manual = Manual::read_from(&target.join("usr/local/share/doc/shoal")).unwrap();
    let dead = manual.dead_links();
    assert!(dead.is_empty(), "see deploy/copy-manual.sh: {dead:#?}");
}

#[test]
fn a_restic_with_another_checksum_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("restic");
    let output = Command::new(root().join("tests/restic.sh"))
        .args(["/bin/true", "env", "-u", "RESTIC_SHA256"])
        .arg(root().join("deploy/restic.sh"))
        .arg("x86_64")
        .arg(&file)
        .output();

    refused(&output.unwrap(), "pinned checksum");
    assert!(!file.exists());
}

#[test]
fn the_installer_replaces_the_documentation_of_an_earlier_installation() {
    let directory = tempfile::tempdir().unwrap();
    let manual = directory.path().join("usr/local/share/doc/shoal");
    fs::create_dir_all(&manual).unwrap();
    fs::write(manual.join("errors.md"), "old").unwrap();
    let mut install = Command::new(root().join("deploy/install.sh"));
    install
        .args(["--no-docker", "--binary"])
        .arg(binary())
        .env("DESTDIR", directory.path());

    run(&mut install);
    assert!(!manual.join("errors.md").exists());
    assert!(manual.join("examples/django/compose.yaml").exists());
    assert!(manual.join("grafana-dashboard.json").exists());

    let printed = run(&mut install);
    assert!(!printed.contains("install: installed"), "{printed}");
}

#[test]
fn an_upgrade_keeps_the_old_binary_if_the_new_one_cannot_be_written() {
    let directory = tempfile::tempdir().unwrap();
    let bin = directory.path().join("usr/local/bin");
    fs::create_dir_all(&bin).unwrap();
    fs::write(bin.join("shoal"), "old").unwrap();

    // The file size limit stands in for a full disk.
    let output = Command::new("bash")
        .args(["-c", "trap '' XFSZ; ulimit -f 64; exec \"$@\"", "bash"])
        .arg(root().join("deploy/install.sh"))
        .arg("--binary")
        .arg(binary())
        .env("DESTDIR", directory.path())
        .output()
        .unwrap();

    refused(&output, "the file was not changed");
    assert_eq!(fs::read_to_string(bin.join("shoal")).unwrap(), "old");
    assert_eq!(fs::read_dir(bin).unwrap().count(), 1);
}

#[test]
fn a_client_only_install_refuses_to_overwrite_the_daemon_binary() {
    let directory = tempfile::tempdir().unwrap();
    let units = directory.path().join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    let unit = root().join("deploy/shoal.service");
    fs::copy(unit, units.join("shoal.service")).unwrap();

    let output = Command::new("sh")
        .arg(root().join("deploy/release/install.sh"))
        .args(["--client", "--release"])
        .arg(directory.path())
        .env("DESTDIR", directory.path())
        .env("PREFIX", "/usr/local")
        .output()
        .unwrap();

    refused(&output, "is this machine's daemon");
}

#[test]
fn the_docker_compat_script_never_overwrites_an_existing_docker_installation() {
    let directory = tempfile::tempdir().unwrap();
    let at = |path: &str| directory.path().join(path);
    for path in ["usr/local/bin", "usr/bin", "run"] {
        fs::create_dir_all(at(path)).unwrap();
    }
    let script = at("usr/local/bin/shoal-docker-compat");
    std::os::unix::fs::symlink(root().join("deploy/docker-compat.sh"), &script).unwrap();
    std::os::unix::fs::symlink(binary(), at("usr/local/bin/shoal")).unwrap();
    let compat = |action| {
        run(Command::new(&script)
            .arg(action)
            .env("DESTDIR", directory.path()))
    };
    let provided = [
        "usr/local/bin/docker",
        "run/docker.sock",
        "etc/tmpfiles.d/shoal-docker.conf",
    ];
    let present = || provided.map(|path| at(path).symlink_metadata().is_ok());

    compat("enable");
    compat("enable");
    assert_eq!(present(), [true; 3]);
    let version = run(Command::new(at(provided[0])).arg("--version"));
    assert!(version.starts_with("Docker version 29."), "{version}");
    compat("disable");
    assert_eq!(present(), [false; 3]);

    for of_docker in [
        "usr/bin/docker",
        "usr/bin/dockerd",
        provided[0],
        provided[1],
    ] {
        fs::write(at(of_docker), "Docker's").unwrap();
        compat("enable");
        assert_eq!(present(), provided.map(|path| path == of_docker));
        compat("disable");
        assert_eq!(fs::read_to_string(at(of_docker)).unwrap(), "Docker's");
        fs::remove_file(at(of_docker)).unwrap();
    }
}

#[test]
fn the_install_and_release_scripts_support_the_help_flag() {
    for script in [
        "quickstart",
        "cluster",
        "install",
        "uninstall",
        "package",
        "release",
    ] {
        let path = root().join(format!("deploy/{script}.sh"));
        let help = run(Command::new(&path).arg("--help"));
        assert!(help.contains(&format!("{script}.sh")), "{script}: {help}");
        let refused = Command::new(&path).arg("--no-such-flag").output().unwrap();
        let why = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && why.contains("unknown argument"),
            "{script}: {refused:?}"
        );
    }
}

#[test]
fn cloud_init_installs_the_same_systemd_unit_as_the_installer() {
    let read = |path: &str| fs::read_to_string(root().join("deploy").join(path)).unwrap();
    let unit = read("shoal.service");
    for file in ["cloud-init/manager.yaml", "cloud-init/worker.yaml"] {
        let unindented = read(file).replace("\n      ", "\n");
        assert!(unindented.contains(&unit), "{file} has another unit");
    }
}
