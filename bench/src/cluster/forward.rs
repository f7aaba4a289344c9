//! Downloads through `shoal project forward`, and through `ssh -L` to a published port.

use std::{
    io::Read,
    net::{Ipv4Addr, TcpStream},
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};
use serde_json::json;

use super::{
    Plan,
    hub::{Hub, within},
    machines::Machines,
    node::Side,
    ssh, tasks,
};
use crate::{
    report::Report,
    stats::{Series, Unit, order, per_second},
};

const CASES: [&str; 2] = [
    "forwarded port, task on the SSH server",
    "forwarded port, task on a worker",
];
/// The local ports of Shoal and of SSH for each case.
const PORTS: [[u16; 2]; 2] = [[7000, 7100], [7001, 7101]];
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let dir = plan.dir.join("forward");
    let mut machines = Machines::form(side, &dir, 1, 1, &plan.image).await?;
    let mut engine = machines.engine(0);
    for (number, node) in machines.nodes.iter().enumerate() {
        let name = format!("bench_source{number}");
        let mut spec = tasks::sleepers(&name, &machines.image, 1);
        let source = "exec busybox nc -ll -p 9000 -e busybox dd if=/dev/zero bs=256k";
        spec["Labels"] = json!({"com.docker.stack.namespace": "bench"});
        spec["TaskTemplate"]["ContainerSpec"]["Command"] = json!(["sh", "-c", source]);
        spec["TaskTemplate"]["Placement"] =
            json!({"Constraints": [format!("node.id=={}", node.id)]});
        spec["EndpointSpec"] =
            json!({"Ports": [{"TargetPort": 9000, "PublishedPort": 9000, "PublishMode": "host"}]});
        engine.post("/services/create", &spec).await?;
        tasks::wait_running(&mut engine, &name, 1).await?;
    }

    ssh::start(plan, &mut machines, &dir)?;
    let [manager, worker] = [0, 1].map(Hub::address);
    let script = format!(
        "exec >client.log 2>&1
        ssh -N -L 7100:{manager}:9000 -L 7101:{worker}:9000 root@{manager} &
        for node in 0 1; do
            shoal --host ssh://root@{manager} project -p bench forward source$node 700$node:9000 &
        done"
    );
    ssh::run(&mut machines, &dir, &script)?;

    let laptop = machines.nodes[1].sandbox()?.init();
    let mebibytes = if plan.quick { 128 } else { 1024 };
    for (case, ports) in CASES.into_iter().zip(PORTS) {
        let mut series = ports.map(|_| Series::new(case, Unit::MebibytesPerSecond));
        for turn in (0..plan.trials(side, 8, 0)).flat_map(|round| order(round, 2)) {
            let rate = within(laptop, move || download(ports[turn], mebibytes))?.join();
            series[turn]
                .samples
                .push(rate.map_err(|_| anyhow!("the thread panicked"))???);
        }
        report.compare_paired("ssh -L", &series[..1], &series[1..]);
    }
    Ok(())
}

/// Returns the rate in MiB/s, after the first mebibyte.
fn download(port: u16, mebibytes: usize) -> Result<f64> {
    let deadline = Instant::now() + TIMEOUT;
    let mut socket = loop {
        match TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(tasks::POLL),
            result => break result?,
        }
    };
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut buffer = vec![0; 1 << 20];
    socket.read_exact(&mut buffer)?;

    let began = Instant::now();
    for _ in 0..mebibytes {
        socket.read_exact(&mut buffer)?;
    }
    Ok(per_second(mebibytes, began.elapsed()))
}
