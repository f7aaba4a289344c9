//! An application that installs itself at its first start.

use cluster_tests::{Host, line::shoal};

use super::Project;

#[test]
fn a_task_that_fills_its_anonymous_volume_is_not_killed_as_unhealthy() {
    let compose = r"
services:
  cms:
    image: busybox:1
    command: [sh, -c, 'cd /site; [ -e 1 ] || for i in 1 2 3 4 5 6; do touch $$i; sleep 0.5; done; exec sleep 1000']
    restart: always
    stop_grace_period: 0s
    volumes: [/site]
    healthcheck: {test: '[ -e /site/6 ]', interval: 500ms, retries: 2}
    deploy: {update_config: {monitor: 1ms}}
";
    let project = Project::on(Host::local(), compose);
    project.deploy("--yes");
    assert_eq!(
        shoal(&project.0, "service ps --quiet app_cms")
            .lines()
            .count(),
        1
    );
}
