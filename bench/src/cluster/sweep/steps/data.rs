//! The commands for volumes and backups.

use crate::cluster::sweep::{
    fixtures::Fixture::{Backups, Protected, Web},
    step::{Step, command, in_shop, page},
};

const IMPORT: &str = "shoal volume import --node node1 --input files.tar v$N";
const REMOVE: &str = "shoal volume rm v$N";

pub(super) fn volumes() -> Vec<Step> {
    const USE: &str = "shoal volume import --node node1 --input files.tar v$N
                service s --mount source=v$N,target=/data";
    const REMOVE_SERVICE: &str = "shoal service rm s";
    vec![
        command("volume ls", "").prints("volume1"),
        command("volume ls", "--cluster")
            .variant("cluster")
            .shoal_only(),
        command("volume inspect", "shop_data"),
        command("volume create", "v$N").after(REMOVE),
        command("volume rm", "v$N").before(IMPORT),
        command("volume prune", "--all --force --filter label=prune")
            .before("shoal volume create --label prune v$N"),
        command("volume export", "--output volume.tar shop_data").after("rm volume.tar"),
        command("volume import", "--node node1 --input files.tar v$N").after(REMOVE),
        command("volume home", "v$N node1")
            .before(IMPORT)
            .after("shoal volume release v$N; shoal volume rm v$N"),
        command("volume release", "v$N")
            .before(
                "shoal volume import --node node1 --input files.tar v$N
                shoal volume home v$N node1",
            )
            .after(REMOVE),
        command("volume move", "v$N node2")
            .before(USE)
            .after(REMOVE_SERVICE),
        command("volume merge", "split$N")
            .before("split_volume")
            .after(REMOVE_SERVICE),
    ]
}

pub(super) fn protected_volumes() -> Vec<Step> {
    let protected = |name, arguments| command(name, arguments).needs(&[Protected]);
    vec![
        protected("volume snapshot ls", "vault_data").prints("first"),
        protected("volume snapshot create", "vault_data s$N")
            .after("shoal volume snapshot rm vault_data s$N"),
        protected("volume snapshot rm", "vault_data s$N")
            .before("shoal volume snapshot create vault_data s$N"),
        protected("volume restore", "--from first vault_data"),
        protected("volume failover", "--force --yes vault_data")
            .before("await shoal volume failover --force --plan vault_data"),
    ]
}

pub(super) fn backups() -> Vec<Step> {
    let backup = |name, arguments| command(name, arguments).needs(&[Backups]);
    vec![
        backup("backup ls", "").prints("shop_data"),
        backup("backup ls", "shop_data").variant("one volume"),
        backup("backup run", "shop"),
        page("restore-points", "name=shop").needs(&[Web, Backups]),
        backup("backup verify", "shop_data"),
        backup("backup exclude", "volume1").after("shoal backup exclude --reset volume1"),
        backup("backup include", "site2").after("shoal backup exclude site2"),
        in_shop("project restore", "--list")
            .variant("list")
            .needs(&[Backups]),
        in_shop("project restore", "--yes --point $VALUE")
            .needs(&[Backups])
            .before("shoal project restore --list --quiet | head -n 1"),
        backup("backup rm", "--yes shop_data $VALUE")
            .before("shoal backup run shop_data; shoal backup ls --quiet shop_data"),
        backup(
            "backup init",
            "--yes --recovery-file recovery $HOME/backups",
        ),
        backup("backup off", "")
            .after("shoal backup init --yes --recovery-file recovery $HOME/backups"),
    ]
}
