//! The commands for contexts, tokens, the team, the router and alerts.

use crate::cluster::sweep::{
    fixtures::Fixture::HttpServer,
    step::{Step, command},
};

pub(super) fn contexts() -> Vec<Step> {
    vec![
        command("context ls", "").prints("context1"),
        command("context show", ""),
        command("context inspect", "context1"),
        command("context create", "--docker host=$DOCKER_HOST new").after("shoal context rm new"),
        command("context update", "--description $N context1"),
        command("context use", "context1")
            .after("shoal context use default; docker context use default"),
        command("context rm", "new").before("shoal context create --docker host=$DOCKER_HOST new"),
    ]
}

pub(super) fn tokens_and_team() -> Vec<Step> {
    vec![
        command("token ls", "").prints("token1"),
        command("token ca", ""),
        command("token create", "--role read t").after("shoal token rm t"),
        command("token rm", "t").before("shoal token create --role read t"),
        command("ci status", ""),
        command("ci enable", "--stack shop").after("shoal ci disable; shoal token rm ci-shop"),
        command("ci disable", "").before("shoal ci enable --no-token"),
        command("team status", ""),
        command("team ls", ""),
        command("team add", "--role read a@example.com").after("shoal team rm a@example.com"),
        command("team rm", "a@example.com").before("shoal team add --role read a@example.com"),
        command("team enable", "team.test").after("shoal team disable"),
        command("team disable", "").before("shoal team enable --no-check team.test"),
        command("audit", ""),
    ]
}

pub(super) fn router_and_alerts() -> Vec<Step> {
    let on_alert = |name, arguments| {
        command(name, arguments)
            .needs(&[HttpServer])
            .before("shoal alert add a http://$MANAGER:8000/cgi-bin/hook")
            .after("shoal alert rm a")
    };
    vec![
        command("route ls", "").prints("shop.test"),
        command("router ca", ""),
        command("router inspect", ""),
        command("router update", "--idle-timeout $((60 + N))s"),
        command("router logs", "")
            .before(
                "shoal router update --access-log
                await logged_request
                curl -s \"http://shop.test/[1-$((100 * SCALE))]\" >/dev/null",
            )
            .prints("shop.test"),
        on_alert("alert add", "a http://$MANAGER:8000/cgi-bin/hook").before(""),
        on_alert("alert ls", ""),
        on_alert("alert test", "a"),
        on_alert("alert rm", "a").after(""),
        command("forge ls", ""),
    ]
}
