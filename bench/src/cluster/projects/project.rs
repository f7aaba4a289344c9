//! The files of one project, and the page that it must show.

use std::{
    cell::Cell,
    fs::{self, File, Permissions},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::Result;
use serde_json::{Value, json};

use crate::cluster::machines::IMAGE;

/// The random data in each project's image.
pub(super) const LAYER_MEBIBYTES: u32 = 1;

/// Serves one value from the volume. A query replaces it, so a lost value never comes back.
const DATABASE: &str = r#"busybox mkdir -p /tmp/cgi-bin; cd /tmp; echo ok >health
cat >cgi-bin/value <<'END'
#!/bin/sh
[ -z "$QUERY_STRING" ] || echo "$QUERY_STRING" >/data/value
printf 'Content-Type: text/plain\r\n\r\n'
cat /data/value
END
busybox chmod +x cgi-bin/value; exec busybox httpd -f"#;

const PAGE: &str = r#"#!/bin/sh
read -r version </www/version
value=$(busybox wget -qO- "http://db/cgi-bin/value?$QUERY_STRING")
printf 'Content-Type: text/plain\r\n\r\n%s' "$TITLE $API_KEY $version $value"
"#;

#[derive(Debug)]
pub(super) struct Project {
    pub(super) number: u16,
    pub(super) name: String,
    pub(super) dir: PathBuf,
    version: Cell<u32>,
    data_version: Cell<u32>,
}

impl Project {
    /// Writes the build context below `parent`.
    pub(super) fn create(parent: &Path, number: u16) -> Result<Self> {
        let name = format!("p{number}");
        let dir = parent.join(&name);
        fs::create_dir_all(dir.join("www/cgi-bin"))?;

        let page = dir.join("www/cgi-bin/index.cgi");
        fs::write(&page, PAGE)?;
        fs::set_permissions(&page, Permissions::from_mode(0o755))?;
        fs::write(dir.join("www/health"), "ok")?;

        let mut random = File::open("/dev/urandom")?.take(u64::from(LAYER_MEBIBYTES) << 20);
        io::copy(&mut random, &mut File::create(dir.join("library"))?)?;
        fs::write(
            dir.join("Dockerfile"),
            format!("FROM {IMAGE}\nCOPY library /\nCOPY www /www\n"),
        )?;

        let project = Self {
            number,
            name,
            dir,
            version: Cell::new(0),
            data_version: Cell::new(0),
        };
        project.change_source()?;
        Ok(project)
    }

    /// Changes one file of the web service's image.
    pub(super) fn change_source(&self) -> Result<()> {
        self.version.set(self.version.get() + 1);
        Ok(fs::write(
            self.dir.join("www/version"),
            format!("{}\n", self.version.get()),
        )?)
    }

    /// Changes the value that the database is expected to have.
    pub(super) fn change_data(&self) {
        self.data_version.set(self.data_version.get() + 1);
    }

    pub(super) fn data(&self) -> String {
        format!("{}-data-{}", self.name, self.data_version.get())
    }

    pub(super) fn variables(&self) -> [String; 2] {
        [
            format!("TITLE={}", self.name),
            format!("API_KEY=key-{}", self.name),
        ]
    }

    pub(super) fn page(&self) -> String {
        format!(
            "{0} key-{0} {1} {2}",
            self.name,
            self.version.get(),
            self.data()
        )
    }

    /// Returns the host port that replaces the route on Swarm.
    pub(super) fn port(&self) -> u16 {
        20_000 + self.number
    }

    pub(super) fn write_for_shoal(&self) -> Result<()> {
        let mut services = services(IMAGE);
        services["web"]["build"] = json!(".");
        services["web"]["environment"] = json!(["TITLE", "API_KEY"]);
        services["web"]["x-routes"] = json!([format!("{}.test:80", self.name)]);
        self.write(services)
    }

    /// Writes a stack that needs no IPVS. Without the constraint to the node `home`, Swarm could
    /// restart the database on another node with an empty volume.
    pub(super) fn write_for_swarm(&self, base: &str, built: &str, home: &str) -> Result<()> {
        let mut services = services(base);
        services["web"]["image"] = json!(built);
        services["web"]["environment"] = json!(self.variables());
        services["web"]["ports"] =
            json!([{ "target": 80, "published": self.port(), "mode": "host" }]);
        services["db"]["deploy"]["placement"] =
            json!({ "constraints": [format!("node.id=={home}")] });
        for name in ["db", "web", "worker"] {
            services[name]["deploy"]["endpoint_mode"] = json!("dnsrr");
        }
        self.write(services)
    }

    fn write(&self, services: Value) -> Result<()> {
        let file = json!({ "services": services, "volumes": { "data": {} } });
        Ok(fs::write(
            self.dir.join("compose.yaml"),
            format!("{file:#}"),
        )?)
    }
}

/// Returns what the services have on both sides.
fn services(image: &str) -> Value {
    let health = json!({
        "test": ["CMD", "busybox", "wget", "-qO-", "http://127.0.0.1/health"],
        "interval": "30s",
        "start_period": "60s",
        "start_interval": "500ms",
    });
    let mut services = json!({
        "db": {
            "image": image,
            "command": ["sh", "-c", DATABASE.replace('$', "$$")],
            "volumes": ["data:/data"],
            "healthcheck": health,
        },
        "web": { "command": "busybox httpd -f -h /www", "depends_on": ["db"], "healthcheck": health },
        "worker": { "image": image, "command": "sleep 1000000", "depends_on": ["db"] },
    });

    for name in ["db", "web", "worker"] {
        services[name]["restart"] = json!("always");
        services[name]["stop_signal"] = json!("SIGKILL");
        services[name]["deploy"] = json!({ "update_config": { "monitor": "200ms" } });
    }
    services
}
