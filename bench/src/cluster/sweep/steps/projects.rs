//! `deploy` and the commands for projects.

use crate::cluster::sweep::{
    fixtures::Fixture::{Registry, Repository},
    step::{Step, command, in_shop},
};

const NEW_SITE: &str = "shoal deploy --yes --no-check --file site.yaml -p new$N";

pub(super) fn views() -> Vec<Step> {
    vec![
        in_shop("project ls", "").prints("site3"),
        in_shop("project ps", "").prints("worker3"),
        in_shop("project history", ""),
        in_shop("project requests", ""),
        in_shop("project usage", "").prints("shop"),
        in_shop("project check", ""),
        in_shop("project env ls", "").prints("VARIABLE_40"),
        in_shop("project logs", "").prints("last line"),
        in_shop("project logs", "--tail 10")
            .variant("tail")
            .prints("last line"),
        in_shop("project logs", "--grep last")
            .variant("search")
            .prints("last line"),
        in_shop("project exec", "web true"),
        in_shop("project run", "web true"),
        in_shop("project forward", "web 8081:80").until("8081"),
        in_shop("project outdated", "").needs(&[Registry]),
        in_shop("deploy", "--plan").variant("plan"),
    ]
}

pub(super) fn changes() -> Vec<Step> {
    vec![
        in_shop("deploy", "--yes").variant("unchanged"),
        in_shop("deploy", "--yes")
            .variant("one changed file")
            .before("echo $N >version"),
        in_shop("deploy", "--yes --rollback")
            .variant("rollback")
            .after("shoal deploy --yes"),
        command("deploy", "--yes --no-check --file site.yaml -p new$N")
            .variant("new project")
            .after("shoal project rm --volumes --yes -p new$N"),
        in_shop("project env set", "--yes VARIABLE_1=value$N"),
        in_shop("project env unset", "--yes EXTRA").before("shoal project env set --stage EXTRA=1"),
        in_shop("project maintenance on", "").after("shoal project maintenance off"),
        in_shop("project maintenance off", "").before("shoal project maintenance on"),
        in_shop("project scale", "worker2=2").after("shoal project scale worker2=1"),
        in_shop("project restart", ""),
        in_shop("project stop", "").after("shoal project start"),
        in_shop("project start", "").before("shoal project stop"),
        in_shop("project fork", "fork$N").after("cd; shoal project rm --volumes --yes -p fork$N"),
        command(
            "project rename",
            "--yes --file site.yaml -p new$N renamed$N",
        )
        .before(NEW_SITE)
        .after(
            "shoal project rm --volumes --yes -p renamed$N
                shoal project rm --volumes --yes -p new$N",
        ),
        command("project rm", "--volumes --yes -p new$N").before(NEW_SITE),
    ]
}

pub(super) fn following() -> Vec<Step> {
    let followed = |name, arguments| {
        let step = command(name, arguments).needs(&[Repository]);
        step.after("shoal project rm --volumes --yes -p followed")
    };
    vec![
        followed(
            "project follow",
            "-p followed ssh://root@$SPARE$HOME/source#main --ssh-key key --allow \
                image=shoal-bench --yes",
        ),
        followed("project sync", "-p followed").before("follow; commit"),
        followed("project unfollow", "-p followed").before("follow"),
    ]
}
