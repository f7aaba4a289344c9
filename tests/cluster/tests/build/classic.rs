//! The behaviour of `POST /build` that differs from BuildKit's.

use cluster_tests::{
    Host, Output,
    line::{contains_all, refused, shoal},
};

use super::{directory, host, try_build};

fn build(host: &Host, flags: &str, dockerfile: &str) -> Output {
    let context = directory(host, "context", &[("Dockerfile", dockerfile)]);
    try_build(host, &format!("{flags} {context}"))
}

#[test]
fn the_classic_builder_runs_the_onbuild_triggers_of_a_base_image() {
    let host = host();
    let base = "FROM busybox:1\nVOLUME /data/a\nONBUILD RUN touch /data/a/x";
    build(&host, "-t base", base).success("the base");
    let printed = build(&host, "-t child", "FROM base\nUSER 1").success("the child");
    contains_all(
        &printed,
        &[
            "Step 1/2 : FROM base\n# Executing 1 build trigger\n",
            "Step 2/2 : USER",
        ],
    );

    shoal(&host, "create --name derived child true");
    shoal(&host, "create --name plain busybox:1 true");
    let descendants = |image: &str| {
        shoal(
            &host,
            &format!("ps -a --filter ancestor={image} --format {{{{.Names}}}}"),
        )
    };
    assert_eq!(descendants("base"), "derived\n");
    shoal(&host, "rmi base");
    assert_eq!(descendants("busybox:1"), "plain\nderived\n");

    let on_file = build(&host, "", "FROM busybox:1\nVOLUME /etc/passwd");
    refused(&on_file, "cannot mount volume over existing file");

    let id = |text: &str| build(&host, "-q -t empty", text).success(text);
    assert_eq!(
        id("FROM scratch\nEXPOSE 1 2\nLABEL a b"),
        id("FROM scratch\nEXPOSE 2 1\nLABEL a=b")
    );
    assert_eq!(
        shoal(&host, "inspect -f {{.Config.WorkingDir}} empty").trim(),
        ""
    );
}

#[test]
fn intermediate_build_results_can_be_inspected() {
    let host = host();
    let dockerfile = "FROM busybox:1 AS test\nLABEL stage=test\nRUN echo report >/out\n\
                      FROM test\nRUN echo failure >/out; false";
    refused(&build(&host, "", dockerfile), "non-zero code: 1");
    assert_eq!(shoal(&host, "ps -aq"), "");

    let stage = shoal(&host, "images -q --filter label=stage=test");
    let run = format!("run --rm {} cat /out", stage.trim());
    assert_eq!(shoal(&host, &run), "report\n");

    let failed = build(&host, "--rm=false", dockerfile);
    refused(&failed, "non-zero code: 1");
    let container = shoal(&host, "ps -aq");
    contains_all(&failed.stdout, &[&container]);
    contains_all(
        &shoal(&host, &format!("cp {}:/out -", container.trim())),
        &["failure\n"],
    );
}
