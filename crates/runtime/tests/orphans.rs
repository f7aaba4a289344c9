//! Unreaped containers whose supervisor died. This is a separate binary, because the test process
//! becomes a subreaper.

use crate::support;

use shoal_runtime::Phase;
use support::{Node, kill, within};

#[tokio::test]
async fn a_new_supervisor_reports_the_exit_code_of_a_zombie_container_process() {
    // Inherit the orphans, and never reap them.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).expect("a subreaper");
    let node = Node::start().await;
    let id = node.run(node.shell("sleep 1000")).await;
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    let state = node.runtime.state(&id).await.expect("an answer");
    let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
        panic!("the container is not running");
    };
    kill(started.pid);
    let status = within(node.runtime.wait(&id)).await.expect("a status");
    assert_eq!((status.code, status.reason), (137, None));
    node.finish().await;
}
