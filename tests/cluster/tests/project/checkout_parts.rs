//! The cluster fetches the submodules and Git LFS files that a followed project uses.

use std::{fs, process::Stdio};

use cluster_tests::line::{shoal, try_shoal};

use super::checkouts::{BUSYBOX, SYNC, fails_with, project, start};

/// Creates `theme` with the nested `fonts`, and an LFS server whose files are in `www`.
const REPOSITORIES: &str = r#"
git() { command git -c user.name=Test -c user.email=test@example.com -c protocol.file.allow=always "$@"; }
top=$(dirname "$PWD")
mkdir -p "$top/www/cgi-bin" "$top/bin"
pointer() {
    hash=$(echo "$1" | sha256sum | cut -c 1-64)
    echo "$1" >"$top/www/$hash"
    printf 'version https://git-lfs.github.com/spec/v1\noid sha256:%s\nsize %s\n' "$hash" $((${#1} + 1))
}
cat >"$top/bin/git-lfs-authenticate" <<'END'
#!/bin/sh
echo '{"href": "http://127.0.0.1:8099/cgi-bin/lfs"}'
END
cat >"$top/www/cgi-bin/lfs" <<'END'
#!/bin/sh
printf 'Content-Type: application/vnd.git-lfs+json\n\n{"objects": ['
head -c "$CONTENT_LENGTH" | tee -a ../requests | grep -o '"oid":"[^}]*' |
    sed -E 's|"oid":"([0-9a-f]+)".*|{&, "actions": {"download": {"href": "http://127.0.0.1:8099/\1"}}}|' | paste -sd ,
echo ']}'
END
chmod +x "$top/bin/git-lfs-authenticate" "$top/www/cgi-bin/lfs"

for name in fonts theme; do
    git init -q -b main "$top/$name.git"
    (
        cd "$top/$name.git"
        echo '*.bin filter=lfs' >.gitattributes
        pointer "large $name" >large.bin
        [ $name = fonts ] || git submodule add ../fonts.git
        echo "services: {extra: {image: 'busybox:1', command: sleep 1000, stop_grace_period: 0s}}" >extra.yaml
        git add . && git commit -m Start
        # The submodule's commit is not the newest one.
        [ $name = fonts ] || { git clone . "$OLDPWD/theme"; git commit --allow-empty -m Later; }
    )
done
git config -f .gitmodules submodule.theme.path theme
git config -f .gitmodules submodule.theme.url ../theme.git
git config -f .gitmodules submodule.private.path private
git config -f .gitmodules submodule.private.url ../missing.git
mkdir private media
git update-index --add --cacheinfo "160000,$(git -C theme rev-parse HEAD),private"

echo '*.bin filter=lfs' >.gitattributes
pointer logo >'media/[a] logo.bin'
pointer unused >unused.bin
printf 'private\nunused.bin\n' >.dockerignore
printf 'FROM busybox:1\nCOPY . /app\n' >Dockerfile
"#;

#[test]
fn only_the_used_and_allowed_parts_are_fetched() {
    let (host, git) = start();
    git.shell(&host, REPOSITORIES)
        .success("create the repositories");
    let www = git.work().with_file_name("www");
    let mut server = host.in_network("timeout");
    let server = server.args(["120", "busybox", "httpd", "-fp", "127.0.0.1:8099", "-h"]);
    let mut server = server.arg(&www).stdin(Stdio::null()).spawn().unwrap();
    let read = |path: &str| host.shoal(&["project", "-p", "shop", "exec", "web", "sh", "-c", path]);

    // The repository's own LFS files need no exception.
    git.write("compose.yaml", &project("volumes: ['./media:/in:ro']"));
    git.push("Start");
    git.follow(&host, "shop", "", &BUSYBOX).success("follow");
    assert_eq!(read("cat /in/*").trim(), "logo");

    let built = project("build: .").replace("image: 'busybox:1', ", "");
    git.write(
        "compose.yaml",
        &format!("include: [theme/extra.yaml]\n{built}"),
    );
    git.push("Use the theme");
    let place = git
        .url()
        .replace("ssh://git@", "git=")
        .replace("/apps.git", "");
    fails_with(
        &try_shoal(&host, SYNC),
        &[&format!("--allow {place}/theme")],
    );

    // The exception also covers `private`, which nothing uses and the server does not have.
    let allow = format!("project -p shop follow -y --allow image=busybox --allow {place}");
    shoal(&host, &allow);
    assert_eq!(
        read("cat /app/theme/large.bin /app/theme/fonts/large.bin; ls -A /app/theme/fonts").trim(),
        "large theme\nlarge fonts\n.gitattributes\nextra.yaml\nlarge.bin"
    );
    assert!(shoal(&host, "service ls").contains("shop_extra"));

    git.git(&["-C", "theme", "commit", "--allow-empty", "-m", "Not pushed"]);
    git.push("Update the theme");
    fails_with(
        &try_shoal(&host, SYNC),
        &["submodule theme", "push it there"],
    );

    let unused = fs::read_to_string(git.work().join("unused.bin")).unwrap();
    let requests = fs::read_to_string(www.join("requests")).unwrap();
    assert!(!requests.contains(&unused[54..118]), "{requests}");

    host.in_network("kill")
        .arg(server.id().to_string())
        .status()
        .unwrap();
    server.wait().unwrap();
}
