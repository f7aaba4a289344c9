//! The commands for services, secrets, configs and stacks.

use crate::cluster::sweep::step::{Step, command};

const REMOVE: &str = "shoal service rm s";

pub(super) fn services() -> Vec<Step> {
    let on_new = |name, arguments| command(name, arguments).before("service s").after(REMOVE);
    vec![
        command("service ls", "").prints("shop_web"),
        command("service inspect", "shop_web"),
        command("service ps", "shop_web"),
        command("service logs", "shop_web").prints("last line"),
        command(
            "service create",
            "--quiet --name s --no-resolve-image --stop-signal KILL --update-monitor \
                100ms $IMAGE sleep 1000000",
        )
        .after(REMOVE),
        on_new(
            "service update",
            "--quiet --no-resolve-image --env-add A=1 s",
        ),
        on_new("service scale", "s=2"),
        on_new("service rollback", "--quiet s")
            .before("service s; shoal service update --detach --label-add a=1 s"),
        on_new("service run", "s").before(
            "shoal service create --detach --name s --mode replicated-job --schedule \
                @yearly $IMAGE true",
        ),
        on_new("service rm", "s").after(""),
    ]
}

pub(super) fn secrets_and_configs() -> Vec<Step> {
    vec![
        command("secret ls", "").prints("secret1"),
        command("secret inspect", "secret1"),
        command("secret create", "s hosts").after("shoal secret rm s"),
        command("secret update", "secret1 stamp")
            .before("echo $N >stamp; service s --secret secret1")
            .after(REMOVE),
        command("secret rm", "s").before("shoal secret create s hosts"),
        command("config ls", "").prints("config1"),
        command("config inspect", "config1"),
        command("config create", "c hosts").after("shoal config rm c"),
        command("config update", "config1 stamp")
            .before("echo $N >stamp; service s --config config1")
            .after(REMOVE),
        command("config rm", "c").before("shoal config create c hosts"),
    ]
}

pub(super) fn stacks() -> Vec<Step> {
    vec![
        command("stack ls", "").prints("shop"),
        command("stack ps", "shop"),
        command("stack services", "shop"),
        command("stack config", "--compose-file stack.yaml"),
        command(
            "stack deploy",
            "--detach --resolve-image never --compose-file stack.yaml stack$N",
        )
        .after("shoal stack rm stack$N"),
        command("stack rm", "--detach stack$N").before(
            "shoal stack deploy --detach --resolve-image never --compose-file \
                stack.yaml stack$N",
        ),
    ]
}
