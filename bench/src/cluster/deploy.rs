//! `shoal deploy` and the daily commands through a link with a round trip of 100 ms, compared with
//! the same commands without a delay.

use std::{fmt::Write as _, fs, path::Path, time::Instant};

use anyhow::{Context as _, Result};

use super::{Plan, hub::Hub, link, machines::Machines, node::Side, ssh};
use crate::{
    report::Report,
    stats::{Series, Unit, order},
};

const DEPLOY: &str = "shoal deploy --yes --quiet";
/// Gives the file an old modification time, because the builder does not cache recent files.
const CHANGE: &str = "date +%N >version; touch -d \"$(tail -c 5 version) hours ago\" version";

/// A project with a page and a volume, which a deployment checks.
const SERVER: &str = "volumes: {data: }
services:
  web: {build: ., command: busybox httpd -f, stop_signal: SIGKILL, ports: ['8080:80'], volumes: ['data:/data']}";

/// A project with two builds, a route and a volume.
const SITE: &str = "volumes: {data: }
x-common: &common {command: busybox httpd -f, stop_signal: SIGKILL, restart: always}
services:
  db: {<<: *common, build: db, volumes: ['data:/data']}
  web: {<<: *common, build: web, x-routes: ['site.test:80']}";

const KEPT_OPEN: (&str, &str) = (
    "second status, connection kept open",
    "SHOAL_SSH_PERSIST=5s shoal status",
);

/// A case, and its script.
const COMMANDS: [(&str, &str); 4] = [
    ("one request", "shoal config ls"),
    ("status", "shoal status"),
    ("project ps", "shoal project ps"),
    ("project logs", "shoal project logs --tail 1"),
];

/// A way to reach the manager. Each one deploys its own stack.
struct Transport {
    name: &'static str,
    /// The variables for the delayed link, and for the direct one.
    variables: [String; 2],
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    if let Some(baseline) = &plan.baseline {
        return compare_builds(plan, [&plan.shoal, baseline], report).await;
    }

    let dir = plan.dir.join("deploy");
    let mut machines = Machines::form(side, &dir, 1, 1, &plan.image).await?;
    ssh::start(plan, &mut machines, &dir)?;
    let transports = transports(&mut machines, &dir)?;

    let project = dir.join("project");
    fs::create_dir(&project)?;
    fs::write(project.join("password"), "secret")?;
    let dockerfile = format!("FROM {}\nCOPY version /\n", machines.image);
    fs::write(project.join("Dockerfile"), dockerfile)?;
    ssh::run(&mut machines, &project, CHANGE)?;

    let changed = format!("{CHANGE}; {DEPLOY}");
    let mut small = vec![
        ("deploy, no change", DEPLOY),
        ("deploy, one changed file", &changed),
    ];
    small.extend(COMMANDS);
    small.push(KEPT_OPEN);
    let large = vec![("deploy of 30 services, no change", DEPLOY)];

    for (services, cases) in [(3, small), (30, large)] {
        let text = compose_file(&machines.image, services)?;
        fs::write(project.join("compose.yaml"), text)?;
        for transport in &transports {
            let mut run = |link: usize, script: &str| {
                let script = format!("export {}\n{script}", transport.variables[link]);
                let began = Instant::now();
                ssh::run(&mut machines, &project, &script).map(|()| began.elapsed())
            };
            run(1, DEPLOY)?;

            for (case, script) in &cases {
                if *case == KEPT_OPEN.0 {
                    if transport.name != "SSH" {
                        continue;
                    }
                    run(0, script)?;
                    run(1, script)?;
                }

                let case = format!("{case}, {}", transport.name);
                let mut series = [0, 1].map(|_| Series::new(&case, Unit::Seconds));
                for link in (0..plan.trials(side, 7, 0)).flat_map(|round| order(round, 2)) {
                    series[link].samples.push(run(link, script)?.as_secs_f64());
                }
                report.compare_paired("no delay", &series[..1], &series[1..]);
            }
        }
    }
    Ok(())
}

/// Derives the round trips of an unchanged deployment from the time that the delay adds.
pub(super) async fn measure_round_trips(
    plan: &Plan,
    side: &Side,
    report: &mut Report,
) -> Result<()> {
    let dir = plan.dir.join("round-trips");
    let mut machines = Machines::form(side, &dir, 1, 1, &plan.image).await?;
    ssh::start(plan, &mut machines, &dir)?;
    let [_, token] = transports(&mut machines, &dir)?;

    let project = dir.join("project");
    let dockerfile = format!("FROM {}\nCOPY version /index.html\n", machines.image);
    for context in ["db", "web"].map(|service| project.join(service)) {
        fs::create_dir_all(&context)?;
        fs::write(context.join("Dockerfile"), &dockerfile)?;
        ssh::run(&mut machines, &context, CHANGE)?;
        // The builder reads a file again while its modification time is recent.
        ssh::run(&mut machines, &context, "touch -d '1 hour ago' *")?;
    }
    fs::write(project.join("compose.yaml"), SITE)?;

    // The deployment requests its URL. That request bypasses the relay.
    fs::write(
        dir.join("hosts"),
        format!("{} site.test\n", Hub::address(0)),
    )?;
    ssh::run(&mut machines, &dir, "mount --bind hosts /etc/hosts")?;

    let mut deploy = |link: usize| {
        let script = format!("export {}\n{DEPLOY}", token.variables[link]);
        let began = Instant::now();
        ssh::run(&mut machines, &project, &script).map(|()| began.elapsed().as_secs_f64())
    };
    deploy(1)?;

    let case = "deploy with two builds, a route and a volume, no change, token";
    let mut times = [0, 1].map(|_| Series::new(case, Unit::Seconds));
    let mut trips = Series::new(format!("{case}: round trips"), Unit::Count);
    for round in 0..plan.trials(side, 7, 0) {
        for link in order(round, 2) {
            times[link].samples.push(deploy(link)?);
        }

        let added = times[0].samples[round] - times[1].samples[round];
        let count = added / (2 * link::ONE_WAY).as_secs_f64();
        eprintln!("bench: {case}: {count:.1} round trips");
        trips.samples.push(count);
    }

    report.compare_paired("no delay", &times[..1], &times[1..]);
    report.compare("", &[trips], &[]);
    Ok(())
}

/// Deploys one changed file with each of the `programs` in turn, each in its own swarm.
async fn compare_builds(plan: &Plan, programs: [&Path; 2], report: &mut Report) -> Result<()> {
    let mut sides = Vec::new();
    for (index, program) in programs.into_iter().enumerate() {
        let (dir, side) = (
            plan.dir.join(format!("deploy{index}")),
            Side::Shoal {
                program: program.to_owned(),
            },
        );
        let mut machines = Machines::form(&side, &dir, 1, 1, &plan.image).await?;

        let project = dir.join("project");
        fs::create_dir(&project)?;
        fs::write(
            project.join("Dockerfile"),
            format!("FROM {}\nCOPY version /index.html\n", machines.image),
        )?;
        fs::write(project.join("compose.yaml"), SERVER)?;

        let socket = machines.engine(0).socket().display().to_string();
        let script = format!(
            "{CHANGE}; '{}' -H 'unix://{socket}' deploy --yes --quiet",
            program.display()
        );
        ssh::run(&mut machines, &project, &script)?;
        sides.push((machines, project, script));
    }

    let mut series = [0, 1].map(|_| Series::new("deploy, one changed file", Unit::Seconds));
    for index in (0..7).flat_map(|round| order(round, 2)) {
        let ((machines, project, script), began) = (&mut sides[index], Instant::now());
        ssh::run(machines, project, script)?;
        series[index].samples.push(began.elapsed().as_secs_f64());
    }
    report.compare_paired("baseline", &series[..1], &series[1..]);
    Ok(())
}

/// Creates a deploy token, and starts the relays.
fn transports(machines: &mut Machines, dir: &Path) -> Result<[Transport; 2]> {
    let (manager, laptop) = (Hub::address(0), machines.nodes[1].sandbox()?.init());
    let enable = "ci enable --stack ci --allow image=shoal-bench";
    let script = format!("shoal --host ssh://root@{manager} {enable} >access");
    ssh::run(machines, dir, &script)?;
    let access = fs::read_to_string(dir.join("access"))?;
    let token = access.lines().find(|line| line.starts_with("SHOAL_TOKEN="));
    let token = token.context("ci enable printed no token")?;

    for port in [22, 2376] {
        link::relay(laptop, port, (manager, port).into())?;
    }
    let hosts = ["127.0.0.1".to_owned(), manager.to_string()];
    let over_ssh = |host| format!("COMPOSE_PROJECT_NAME=laptop SHOAL_HOST=ssh://root@{host}");
    let with_token = |host| format!("COMPOSE_PROJECT_NAME=ci SHOAL_HOST=tcp://{host}:2376 {token}");
    Ok([
        Transport {
            name: "SSH",
            variables: hosts.clone().map(over_ssh),
        },
        Transport {
            name: "token",
            variables: hosts.map(with_token),
        },
    ])
}

/// Returns a project in which `web` is built, and the other services use `image`.
fn compose_file(image: &str, services: usize) -> Result<String> {
    let common = "command: sh -c 'echo started; exec sleep 100000', restart: always, \
                  stop_signal: SIGKILL, secrets: [password]";
    let mut text = format!(
        "secrets: {{password: {{file: password}}}}
services:
  web: {{build: ., depends_on: [service1], {common}}}
"
    );

    for number in 1..services {
        writeln!(text, "  service{number}: {{image: '{image}', {common}}}")?;
    }
    Ok(text)
}
