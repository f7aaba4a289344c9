//! Finds tasks whose resource limits have no effect on their node.

use shoal_types::{TaskState, object::Node};

use super::{
    findings::{Findings, node_name},
    problem::ProblemKind,
};

pub(super) fn check(findings: &mut Findings<'_>, node: &Node) {
    let (state, ignored) = (findings.state, &node.description.extensions.ignored_limits);
    if ignored.is_empty() {
        return;
    }

    let mut running = state
        .tasks_on(node.id)
        .filter(|task| task.status.state == TaskState::Running);
    let found = running.find_map(|task| {
        let limits = &task.spec.limits;
        let limit = ignored.iter().find(|name| match name.as_str() {
            "memory" => limits.memory_bytes > 0,
            "CPU" => limits.nano_cpus > 0,
            "PID" => limits.pids > 0,
            _ => false,
        })?;
        Some((limit, &state.service(&task.service)?.spec.name))
    });
    let Some((limit, service)) = found else {
        return;
    };

    let message = format!(
        "ignores the {limit} limit of service {service}. Enable the kernel's {limit} cgroup controller \
         on that node, and reboot it"
    );
    let name = node_name(state, node);
    findings.add(
        ProblemKind::LimitIgnored,
        &name,
        &message,
        format!("shoal node ps {name}"),
    );
}
