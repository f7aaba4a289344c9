//! Deploys each project from a checkout, and then follows its repository.

use std::{
    process::{Command, Output},
    sync::Mutex,
    thread::sleep,
    time::Instant,
};

use cluster_tests::{DEADLINE, GitServer};

use super::{
    POLL_INTERVAL,
    cases::{self, Project},
    describe, for_each_selected,
    run::Run,
    target::Target,
};

/// Commits the directory `$1`, and pushes it to the branch `$2` of the repository `$3` at the URL `$4`.
const COMMIT: &str = r#"
rm -rf .git; cd "$1"; git init --template= -b "$2"; git remote add origin "$4"
mkdir .git/info; echo '*.env' >.git/info/exclude; git add --all
git -c user.name=Test -c user.email=test@example.com commit -m Start; git push "$3" HEAD
"#;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn at_the_root_no_task_or_file_changes() {
    follow_all(".");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn in_a_subdirectory_no_task_or_file_changes() {
    follow_all("..");
}

/// `root` is the repository's root, relative to each project.
fn follow_all(root: &str) {
    let target = Target::shoal();
    let git = GitServer::start(
        target.cluster.client(),
        &target.cluster.client_addr().to_string(),
    );
    let failed = Mutex::new(Vec::new());

    // All projects share the deploy key of this one.
    git.write(
        "compose.yaml",
        "services: {idle: {image: box, deploy: {replicas: 0}}}",
    );
    git.push("Start");
    git.follow(target.cluster.host(0), "first", "#main", &["--admin"])
        .success("follow");

    for_each_selected(&mut cases::all(), |project| {
        let name = &project.name;
        // A repository cannot hold the paths above its root.
        if project.expected()[0]["succeeded"] != "true"
            || (root == "." && project.compose.contains("../"))
        {
            return println!("skipped {name}");
        }
        match follow(&target, &git, project, root) {
            Ok(()) => println!("ok {name}"),
            Err(report) => {
                println!("FAILED {name}\n{report}");
                failed.lock().unwrap().push(name.clone());
            }
        }
        std::fs::remove_dir_all(format!("/mnt/projects/{name}")).unwrap();
    });

    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "PROJECTS='{}'", failed.join("|"));
}

fn follow(target: &Target, git: &GitServer, project: &Project, root: &str) -> Result<(), String> {
    let name = &project.name;
    let mut run = Run::below(target, project, &format!("/mnt/projects/{name}"));
    run.prepare("1", "first");
    let mut commit = Command::new("sh");
    commit.args(["-ec", COMMIT, "sh", root, name]);
    commit.arg(git.work().join("../apps.git"));
    commit.arg(git.url());
    text(&run.run(&mut commit, "1"))?;
    run.apply("1");
    settle(&run, project)?;

    let shoal = |args: &[&str]| text(&run.run(target.client().args(args), "1"));
    let templates = || {
        let ids = shoal(&["stack", "services", "-q", name])?;
        let inspect = |id| {
            shoal(&[
                "service",
                "inspect",
                "-f",
                "{{json .Spec.TaskTemplate}} {{json .JobStatus}}",
                id,
            ])
        };
        ids.lines().map(inspect).collect::<Result<String, _>>()
    };
    let before = templates()?;

    let advice = shoal(&["project", "follow"])?;
    let command = advice
        .split_once(" project follow ")
        .ok_or_else(|| advice.clone())?
        .1;
    let mut args = vec!["project", "follow"];
    args.extend(
        command
            .split_whitespace()
            .map(|word| word.trim_matches('\'')),
    );
    let output = shoal(&args)?;
    if !output.contains(&format!("No changes to {name}")) || templates()? != before {
        return Err(output);
    }
    settle(&run, project)
}

fn text(output: &Output) -> Result<String, String> {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

/// Waits until the project's probes have the results of its first deployment.
fn settle(run: &Run, project: &Project) -> Result<(), String> {
    let ([expected, ..], deadline) = (project.expected(), Instant::now() + DEADLINE);
    loop {
        let seen = run.observe();
        if seen == expected {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(describe("deployed", &expected, &seen) + &run.output);
        }
        sleep(POLL_INTERVAL);
    }
}
