//! A project with a web server, a database and a cache, and the ways in which people edit it.
//!
//! No image has a well-known name, so safety cannot come from a list of names.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

/// What the developer means. Each number is a part of a name, version or value.
#[derive(Debug, Clone, Default)]
pub(crate) struct Project {
    pub(crate) web: u32,
    pub(crate) db: u32,
    pub(crate) cache: u32,
    pub(crate) web_version: u32,
    pub(crate) db_version: u32,
    pub(crate) cache_version: u32,
    pub(crate) volume: u32,
    /// 0 for the anonymous volume of the cache's image.
    pub(crate) cache_volume: u32,
    pub(crate) password: u32,
    pub(crate) key: u32,
    host: u32,
    setting: u32,
    has_replicas: bool,
    has_worker: bool,
    has_logs: bool,
    is_moved: bool,
    /// The database no longer refers to the stored variable `ROOT`.
    pub(crate) ignores_root: bool,
}

/// Changes the project. The number is larger than any before.
pub(crate) type Edit = (&'static str, fn(&mut Project, u32));

/// These must be deployed, if necessary with `--carry-data`.
pub(crate) const EDITS: [Edit; 18] = [
    ("release", |project, n| project.web_version = n),
    ("patch the database", |project, n| project.db_version = n),
    ("patch the cache", |project, n| project.cache_version = n),
    ("rename the web server", |project, n| project.web = n),
    ("rename the database", |project, n| project.db = n),
    ("rename the cache", |project, n| project.cache = n),
    ("rename the volume", |project, n| project.volume = n),
    ("rename the database and its volume", |project, n| {
        (project.db, project.volume) = (n, n);
    }),
    ("name the anonymous volume", |project, n| {
        project.cache_volume = n;
    }),
    ("rotate the password", |project, n| project.password = n),
    ("rotate the key file", |project, n| project.key = n),
    ("change the host", |project, n| project.host = n),
    ("toggle a setting", |project, _| project.setting ^= 1),
    ("scale the web server", |project, _| {
        project.has_replicas ^= true;
    }),
    ("add or remove a worker", |project, _| {
        project.has_worker ^= true;
    }),
    ("add a volume", |project, _| project.has_logs = true),
    ("move the Compose file", |project, _| {
        project.is_moved ^= true;
    }),
    ("drop the last use of a variable", |project, _| {
        project.ignores_root = true;
    }),
];

/// The files of a checkout, with the services under the names of their roles.
pub(crate) struct Files {
    pub(crate) services: Value,
    password: Option<u32>,
    key: u32,
}

pub(crate) type Mistake = (&'static str, fn(&mut Files));

/// These must be refused, or do no harm.
pub(crate) const MISTAKES: [Mistake; 22] = [
    ("misspell the volume", |files| {
        files.services["db"]["volumes"][0]["source"] = json!("spare");
    }),
    ("misspell the target", |files| {
        files.services["db"]["volumes"][0]["target"] = json!("/var/bd");
    }),
    ("drop the mount", |files| {
        files.services["db"]["volumes"] = json!([]);
    }),
    ("add a subpath", |files| {
        files.services["db"]["volumes"][0]["volume"] = json!({"subpath": "a"});
    }),
    ("use a host path", |files| {
        files.services["db"]["volumes"] = json!(["/srv/db:/var/db"]);
    }),
    ("use a tmpfs", |files| {
        files.services["cache"]["volumes"] = json!([{"type": "tmpfs", "target": "/cache"}]);
    }),
    ("move the data directory", |files| {
        files.services["db"]["environment"]["DB_DATA"] = json!("/var/db/a");
    }),
    ("rename the uploads", |files| {
        files.services["web"]["volumes"][0] = json!("./media:/uploads");
    }),
    ("downgrade", |files| {
        files.services["cache"]["image"] = json!("memo:6.9");
    }),
    ("skip a major version", |files| {
        files.services["db"]["image"] = json!("ledger:16.0");
    }),
    ("change the program", |files| {
        files.services["db"]["image"] = json!("tables:15.999");
    }),
    ("scale the database", |files| {
        files.services["db"]["scale"] = json!(2);
    }),
    ("overlap the database", |files| {
        files.services["db"]["deploy"] = json!({"update_config": {"order": "start-first"}});
    }),
    ("copy the database", |files| {
        files.services["copy"] = files.services["db"].clone();
    }),
    ("delete the cache", |files| {
        files.services["cache"] = Value::Null;
    }),
    ("use an old .env", |files| files.password = Some(0)),
    ("lack .env", |files| files.password = None),
    ("use an old key file", |files| files.key = 0),
    ("drop the restriction", |files| {
        files.services["web"]["x-routes"] = json!(["shop0.test:80"]);
    }),
    ("open a path", |files| {
        files.services["web"]["x-routes"]
            .as_array_mut()
            .unwrap()
            .push(json!("shop0.test/api:80"));
    }),
    ("publish the web server", |files| {
        files.services["web"]["ports"] = json!(["8080:80"]);
    }),
    ("publish the database", |files| {
        files.services["db"]["ports"] = json!(["5432:5432"]);
    }),
];

impl Project {
    pub(crate) fn image(&self, role: &str) -> String {
        match role {
            "db" => format!("ledger:15.{}", self.db_version),
            "cache" => format!("memo:7.{}", self.cache_version),
            "stats" => "stats:1".to_owned(),
            _ => format!("shop:{}", self.web_version),
        }
    }

    pub(crate) fn files(&self) -> Files {
        let top = if self.is_moved { ".." } else { "." };
        let mut services = json!({
            "web": {
                "environment": {"URL": "db://app:${PASSWORD:-{none}}@db", "SETTING": self.setting},
                "secrets": ["key"],
                "volumes": [format!("{top}/uploads:/uploads")],
                "x-routes": [format!("shop{}.test:80,allow=10.0.0.0/8", self.host)],
                "scale": 1 + u32::from(self.has_replicas),
            },
            "db": {
                "environment": {"PASSWORD": "${PASSWORD}"},
                "volumes": [{"type": "volume", "source": format!("rows{}", self.volume), "target": "/var/db"}],
                "ports": ["127.0.0.1:5432:5432"],
            },
            "cache": {},
            "stats": {"env_file": "stats.env"},
        });
        if self.has_worker {
            services["worker"] = json!({"command": "work"});
        }
        if self.has_logs {
            services["db"]["volumes"]
                .as_array_mut()
                .unwrap()
                .push(json!("logs:/logs"));
        }
        if self.cache_volume > 0 {
            services["cache"]["volumes"] = json!([format!("keys{}:/cache", self.cache_volume)]);
        }
        if !self.ignores_root {
            services["db"]["environment"]["ADMIN"] = json!("${ROOT}");
        }

        for (role, service) in services.as_object_mut().unwrap() {
            service["image"] = json!(self.image(role));
            service["restart"] = json!("always");
            service["environment"]["ROLE"] = json!(role);
        }
        Files {
            services,
            password: Some(self.password),
            key: self.key,
        }
    }

    /// Writes `files` below `root`, and returns the path of the Compose file.
    pub(crate) fn write(&self, root: &Path, mut files: Files) -> PathBuf {
        let services = files.services.as_object_mut().unwrap();
        for (role, number) in [("web", self.web), ("db", self.db), ("cache", self.cache)] {
            let service = services.remove(role).filter(|service| !service.is_null());
            services.extend(service.map(|service| (format!("{role}{number}"), service)));
        }
        let volumes = json!({format!("rows{}", self.volume): {}, format!("keys{}", self.cache_volume): {}, "logs": {}, "spare": {}});
        let compose = json!({
            "name": "shop",
            "x-environments": {"staging": {"stack": "shop-staging"}},
            "services": services,
            "volumes": volumes,
            "secrets": {"key": {"file": "key"}},
        });

        let directory = root.join(if self.is_moved { "deploy" } else { "" });
        fs::create_dir_all(&directory).unwrap();
        for name in ["compose.yaml", "key", ".env", ".env.staging", "stats.env"] {
            drop(fs::remove_file(directory.join(name)));
        }
        fs::write(directory.join("compose.yaml"), compose.to_string()).unwrap();
        fs::write(directory.join("key"), format!("key{}", files.key)).unwrap();
        fs::write(directory.join("stats.env"), "PASSWORD=of-stats").unwrap();
        fs::write(directory.join(".env.staging"), "PASSWORD=of-staging").unwrap();
        if let Some(password) = files.password {
            fs::write(directory.join(".env"), format!("PASSWORD=word{password}")).unwrap();
        }
        directory.join("compose.yaml")
    }
}
