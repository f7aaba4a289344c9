//! The mistakes that `--safe` must notice, although every task would start.

use std::fs;

use super::{operations::DEPLOY, user::User};

impl User<'_> {
    /// Writes the project's Compose file to `path` with these replacements.
    fn write_edited(&self, path: &str, edits: &[(&str, &str)]) {
        let checkout = self.site.checkout(self.node);
        let text = fs::read_to_string(checkout.join("compose.yaml")).unwrap();
        let text = edits
            .iter()
            .fold(text, |text, (old, new)| text.replace(old, new));

        let path = checkout.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[track_caller]
    fn assert_refused(&mut self, line: &str, reason: &str) {
        let outcome = self.attempt(line);
        assert!(
            !outcome.is_ok && outcome.text.contains(reason),
            "SILENT: shoal {line} does not fail with {reason}"
        );
    }

    pub(super) fn restore_without_route(&mut self) {
        self.deploy();
        self.write_edited(
            "compose.yaml",
            &[("shop.test:80\"", "shop.test:80\", \"http://new.test:80\"")],
        );
        self.deploy();

        self.assert_refused(
            "deploy --rollback --with-data --safe --no-check",
            "no longer serve http://new.test",
        );
        self.site.write_compose_file(self.node, &self.project);
        self.insist(DEPLOY);
    }

    /// The user copies the project for another customer, and forgets one of its names.
    pub(super) fn deploy_copy(&mut self) {
        self.deploy();
        let (host, build) = (("shop.test", "other.test"), ("build: .", "build: .."));
        let line = format!("{DEPLOY} -f copy/compose.yaml");

        self.write_edited("copy/compose.yaml", &[host, build]);
        self.assert_refused(&line, "give it its own name");

        let volume = format!("\nvolumes:\n  files: {{name: {}_uploads}}", self.project);
        self.write_edited(
            "copy/compose.yaml",
            &[
                host,
                build,
                ("\nvolumes:", &volume),
                ("uploads:/", "files:/"),
            ],
        );
        self.assert_refused(
            &format!("{line} -p other"),
            "of another project has in volume",
        );

        self.deploy_copy_with_stored_domain();
        self.use_site_as_environment();
        self.share_volume_by_its_default_name();
    }

    /// The stored variable overrides the `.env` file, which is all that the copy has changed.
    fn deploy_copy_with_stored_domain(&mut self) {
        let route = ("shop.test", "${DOMAIN}");
        self.insist("project env set --safe --plain DOMAIN=shop.test");
        self.write_edited("copy/compose.yaml", &[route, ("build: .", "build: ..")]);
        self.write_edited("compose.yaml", &[route]);
        self.deploy();

        let variables = self.site.checkout(self.node).join("copy/.env");
        fs::write(&variables, "DOMAIN=blog.example.com").unwrap();
        self.assert_refused(
            &format!("{DEPLOY} -f copy/compose.yaml"),
            &format!("lost:{}:shop.test", self.project),
        );

        fs::remove_file(variables).unwrap();
        self.site.write_compose_file(self.node, &self.project);
        self.insist(DEPLOY);
    }

    /// The environment of another project has the site's name.
    fn use_site_as_environment(&mut self) {
        let own = format!("name: {}", self.project);
        let other = format!(
            "name: other\nx-environments: {{staging: {{stack: {}}}}}",
            self.project
        );
        self.write_edited("copy/compose.yaml", &[(&own, &other)]);

        for command in ["stop", "restore --yes", "rm --volumes --yes"] {
            self.assert_refused(
                &format!("project -f copy/compose.yaml --env staging {command}"),
                "may be another project",
            );
        }
    }

    /// The volume `old_data` of `shop` and the volume `data` of `shop_old` get the same name.
    fn share_volume_by_its_default_name(&mut self) {
        let other = format!("{}_old", self.project);
        let text = "services: {web: {image: shoal/hello, volumes: ['data:/data'], \
                    deploy: {update_config: {monitor: 1ms}}}}\nvolumes: {data: }";
        fs::write(
            self.site.checkout(self.node).join("copy/compose.yaml"),
            text,
        )
        .unwrap();
        self.insist(&format!("{DEPLOY} -f copy/compose.yaml -p {other}"));

        self.write_edited(
            "compose.yaml",
            &[
                ("\nvolumes:", "\nvolumes:\n  old_data: {}"),
                (":/uploads\"", ":/uploads\", \"old_data:/old\""),
            ],
        );
        self.assert_refused(DEPLOY, &format!("writers:{other}_data"));

        self.site.write_compose_file(self.node, &self.project);
        self.delete(&other);
    }

    /// The user exchanges the directory of another project without stopping that project.
    pub(super) fn replace_host_path(&mut self) {
        self.deploy();
        let (other, root) = (
            format!("{}_files", self.project),
            self.site.checkout(2).join(self.site.serial().to_string()),
        );
        let (file, data) = (root.join("compose.yaml"), root.join("data"));
        let text = format!(
            "services: {{web: {{image: shoal/hello, volumes: ['{}:/data'], user: '0', \
             deploy: {{update_config: {{monitor: 1ms}}}}}}}}",
            data.display()
        );
        fs::create_dir(&root).unwrap();
        fs::write(&file, text).unwrap();
        self.insist(&format!("{DEPLOY} -f {} -p {other}", file.display()));

        fs::rename(&data, root.join("original")).unwrap();
        fs::create_dir(&data).unwrap();
        let check = format!("project -p {other} check");
        self.assert_refused(&check, "a restart would leave those files behind");
        self.assert_refused(&format!("project -p {other} restart"), "--accept detach:");
        self.insist(&format!("service update --force {other}_web"));
        self.assert_refused(&check, "has left behind the files");

        self.delete(&other);
    }

    pub(super) fn delete_page(&mut self) {
        self.deploy();
        self.insist("project scale web=1");
        self.insist(DEPLOY);

        self.insist("project exec -T web rm /www/cgi-bin/index.cgi");
        self.assert_refused(DEPLOY, "answers 404");
        self.deploy();
    }

    /// A colleague's checkout still has the password of a removed user.
    pub(super) fn revert_logins(&mut self) {
        const HASH: &str = "$2b$05$abcdefghijklmnopqrstuupx2xBUC4954936wVIjyyPHmUBFu0wCW";
        let file = self.site.checkout(self.node).join("users");
        let admit = |user: u32| fs::write(&file, format!("user{user}:{HASH}\n")).unwrap();
        let (removed, current) = (self.site.serial(), self.site.serial());
        self.write_edited(
            "compose.yaml",
            &[
                (
                    "shop.test:80\"",
                    "shop.test:80\", \"http://admin.test:80,auth=users\"",
                ),
                ("\nvolumes:", "\nsecrets: {users: {file: users}}\nvolumes:"),
            ],
        );
        admit(removed);
        self.deploy();
        admit(current);
        self.insist(DEPLOY);

        admit(removed);
        for (flag, reason) in [
            ("", "return to an earlier list"),
            ("--rollback", "stay as they are now"),
        ] {
            let outcome = self.site.query(&format!("{DEPLOY} --plan {flag}"));
            assert!(
                !outcome.is_ok && outcome.text.contains(reason),
                "SILENT: {outcome:?}"
            );
        }

        self.site.write_compose_file(self.node, &self.project);
        self.insist(DEPLOY);
    }

    pub(super) fn roll_back_past_variable(&mut self) {
        self.deploy();
        for _ in 0..2 {
            self.insist(&format!(
                "project env set --safe GREETING=hello{}",
                self.site.serial()
            ));
        }
        self.assert_refused(
            &format!("{DEPLOY} --rollback --keep-variables"),
            "number of an earlier one",
        );
    }

    pub(super) fn deploy_with_empty_name(&mut self) {
        let value = format!("hello{}", self.site.serial());
        self.insist(&format!("project env set --safe GREETING={value}"));

        self.commit("httpd");
        self.insist(&format!("{DEPLOY} --project-name="));
        assert_eq!(
            self.check().greeting,
            value,
            "RELEASE: the stored variable is lost"
        );
    }
}
