//! The commands for images, registries and plugins. The image `files` has the files.

use crate::cluster::sweep::{
    fixtures::Fixture::{HttpServer, Registry},
    step::{Step, command},
};

/// Creates the image `new`, with a layer that no node or registry has.
const NEW: &str = "new_archive; shoal import new.tar new";

pub(super) fn images() -> Vec<Step> {
    vec![
        command("images", "").prints("files"),
        command("image inspect", "files"),
        command("history", "files"),
        command("build", "--quiet --tag files shop").variant("unchanged"),
        command("build", "--quiet --no-cache --tag new shop")
            .variant("no cache")
            .after("shoal rmi new"),
        command("tag", "files new").after("shoal rmi new"),
        command("rmi", "new").before(NEW),
        command("save", "--output saved.tar files"),
        command("load", "--input saved.tar")
            .before(
                "new_archive
                shoal import new.tar new
                shoal save --output saved.tar new
                shoal rmi new",
            )
            .after("shoal rmi new"),
        command("import", "new.tar new")
            .before("new_archive")
            .after("shoal rmi new"),
        command("image share", "--from node2 new")
            .before("new_archive; on_worker import new.tar new")
            .after("shoal rmi new; on_worker rmi new"),
        command("image prune", "--force").before("new_archive; shoal import new.tar"),
        command("builder prune", "--force"),
        command("system prune", "--force --filter label=prune")
            .before("shoal create --label prune files true"),
    ]
}

pub(super) fn registries() -> Vec<Step> {
    const LOGIN: &str = "--username user --password secret $REGISTRY";
    const RMI: &str = "shoal rmi $REGISTRY/new";

    let with_registry = |name, arguments| command(name, arguments).needs(&[Registry]);
    vec![
        with_registry("push", "$REGISTRY/new")
            .before("new_archive; shoal import new.tar $REGISTRY/new")
            .after(RMI),
        with_registry("pull", "$REGISTRY/new")
            .before(
                "new_archive
                shoal import new.tar $REGISTRY/new
                shoal push $REGISTRY/new
                shoal rmi $REGISTRY/new",
            )
            .after(RMI),
        with_registry("manifest inspect", "--insecure $REGISTRY/files"),
        with_registry("login", LOGIN).after("shoal logout $REGISTRY"),
        with_registry("logout", "$REGISTRY")
            .before("shoal login --username user --password secret $REGISTRY"),
        with_registry("project login", LOGIN)
            .within("shop")
            .after("shoal project logout $REGISTRY"),
        with_registry("project logout", "$REGISTRY")
            .within("shop")
            .before("shoal project login --username user --password secret $REGISTRY"),
        command("search", "127.0.0.1:8000/files")
            .needs(&[HttpServer])
            .prints("files2"),
        with_registry("plugin ls", "").prints("installed"),
        with_registry("plugin inspect", "installed"),
        with_registry("plugin set", "installed LEVEL=$N"),
        with_registry(
            "plugin install",
            "--disable --grant-all-permissions --alias p $REGISTRY/plugin",
        )
        .after("shoal plugin rm p"),
        with_registry("plugin rm", "p").before(
            "shoal plugin install --disable --grant-all-permissions --alias p \
                $REGISTRY/plugin",
        ),
    ]
}
