//! The commands for containers and their networks. `box` has the files and the log lines.

use crate::cluster::sweep::{
    fixtures::Fixture::Bundle,
    step::{Step, command},
};

const START: &str = "idle new";
const REMOVE: &str = "shoal rm --force new";

pub(super) fn standalone() -> Vec<Step> {
    let on_new = |name, arguments| command(name, arguments).before(START).after(REMOVE);
    vec![
        command("ps", "--all").prints("box"),
        command("ps", "--size").variant("sizes").prints("box"),
        command("inspect", "box"),
        command("container inspect", "box"),
        command("logs", "box").prints("last line"),
        command("logs", "--tail 10 box")
            .variant("tail")
            .prints("last line"),
        command("diff", "box").prints("/copy/100"),
        command("port", "box").prints("8080"),
        command("top", "box").prints("sleep"),
        command("stats", "--no-stream").prints("box"),
        command("exec", "box true"),
        command("export", "--output export.tar box"),
        command("cp", "box:/files copy")
            .variant("out")
            .after("rm -r copy"),
        on_new("cp", "shop/files new:/files").variant("in"),
        command("commit", "box committed").after("shoal rmi committed"),
        command("run", "--rm files true"),
        command("create", "--name new files true").after(REMOVE),
        command("start", "new")
            .before("shoal create --name new files sleep 1000000")
            .after(REMOVE),
        command("attach", "--no-stdin new")
            .before(
                "shoal run --detach --name new files sh -c 'while busybox usleep 2000
                do echo tick
                done'",
            )
            .until("tick")
            .after(REMOVE),
        on_new("stop", "new"),
        on_new("kill", "new"),
        on_new("restart", "new"),
        on_new("pause", "new"),
        on_new("unpause", "new").before("idle new; shoal pause new"),
        on_new("update", "--cpu-shares 512 new"),
        on_new("rename", "new renamed").after("shoal rm --force new renamed"),
        on_new("wait", "new").before("shoal run --name new files true"),
        command("rm", "--force new").before(START),
        command("container prune", "--force --filter label=prune")
            .before("shoal create --label prune files true"),
    ]
}

pub(super) fn oci() -> Vec<Step> {
    let oci = |name, arguments| command(name, arguments).needs(&[Bundle]);
    let on_new = |name, arguments| {
        let step = oci(name, arguments).before("oci_start new");
        step.after("shoal oci delete --force new")
    };
    vec![
        oci("oci features", ""),
        oci("oci spec", "").after("rm config.json"),
        oci("oci run", "--bundle brief new"),
        on_new("oci create", "--bundle bundle new >/dev/null 2>&1").before(""),
        on_new("oci start", "new").before("oci_create new"),
        on_new("oci list", ""),
        on_new("oci state", "new"),
        on_new("oci ps", "new"),
        on_new("oci events", "--stats new"),
        on_new("oci exec", "new true"),
        on_new("oci update", "--pids-limit 100 new"),
        on_new("oci pause", "new"),
        on_new("oci resume", "new").before("oci_start new; shoal oci pause new"),
        on_new("oci kill", "new KILL"),
        on_new("oci delete", "--force new"),
    ]
}

pub(super) fn networks() -> Vec<Step> {
    const CREATE: &str = "shoal network create n";
    const RM: &str = "shoal network rm n";
    vec![
        command("network ls", "").prints("shop_default"),
        command("network inspect", "shop_default"),
        command("network create", "n").after(RM),
        command("network connect", "n box")
            .before(CREATE)
            .after("shoal network disconnect n box; shoal network rm n"),
        command("network disconnect", "n box")
            .before("shoal network create n; shoal network connect n box")
            .after(RM),
        command("network rm", "n").before(CREATE),
        command("network prune", "--force --filter label=prune")
            .before("shoal network create --label prune n"),
    ]
}
