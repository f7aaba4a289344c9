//! Recognises well-known databases by name, because a manager does not know an image's content.

use std::collections::BTreeMap;

pub use crate::labels::BASE_LABEL;
use crate::{image::repository_of, spec::ServiceSpec};

/// Returns whether a service with these labels may run a server beside another, on one directory.
pub fn allows_many_writers(labels: &BTreeMap<String, String>) -> bool {
    let writers = labels.get(ServiceSpec::WRITERS_LABEL);
    writers.is_some_and(|writers| writers == "many")
}

#[derive(Debug, PartialEq, Eq)]
pub struct Database {
    /// The last parts of its images' repositories, separated by spaces.
    images: &'static str,
    /// The programs that serve its files, separated by spaces.
    servers: &'static str,
    /// The default data directories of its images, separated by spaces.
    directories: &'static str,
    /// The number of components in its major version.
    pub major_length: usize,
}

macro_rules! databases {
    ($($images:literal, $servers:literal, $directories:literal, $major:literal;)+) => {
        const DATABASES: &[Database] = &[$(Database {
            images: $images,
            servers: $servers,
            directories: $directories,
            major_length: $major,
        }),+];
    };
}

databases! {
    "cassandra", "cassandra", "/var/lib/cassandra/data /bitnami/cassandra/data", 1;
    "clickhouse-server", "clickhouse-server", "/var/lib/clickhouse", 1;
    "couchdb", "couchdb", "/opt/couchdb/data", 1;
    "elasticsearch", "elasticsearch", "/usr/share/elasticsearch/data", 1;
    "", "etcd", "", 2;
    "influxdb", "influxd", "/var/lib/influxdb2 /var/lib/influxdb", 1;
    "kafka", "", "/var/lib/kafka/data /bitnami/kafka/data", 1;
    "mariadb mysql", "mariadbd mariadbd-safe mysqld mysqld_safe",
        "/var/lib/mysql /bitnami/mariadb/data /bitnami/mysql/data", 2;
    "mongo mongodb", "mongod", "/data/db /bitnami/mongodb/data", 2;
    "opensearch", "opensearch", "/usr/share/opensearch/data", 1;
    "pgvector postgis postgres postgresql timescaledb", "postgres postmaster",
        "/var/lib/postgresql/data /bitnami/postgresql/data", 1;
    "rabbitmq", "rabbitmq-server", "/var/lib/rabbitmq/mnesia", 1;
    "redis valkey", "redis-server valkey-server", "/data /bitnami/redis/data /bitnami/valkey/data", 1;
}

fn is_among(names: &str, path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    names.split_whitespace().any(|known| known == name)
}

/// The options and variables that select a data directory.
const SETTINGS: [&str; 6] = [
    "-D",
    "--datadir",
    "--data-dir",
    "--dbpath",
    "--dir",
    "PGDATA",
];

impl Database {
    /// Finds the database of an image's reference or name.
    pub fn of_image(image: &str) -> Option<&'static Self> {
        let repository = repository_of(image);
        DATABASES
            .iter()
            .find(|own| is_among(own.images, repository))
    }

    /// Finds the database whose server a container runs. `words` are its entrypoint and command.
    /// A client or a backup script in a database's image is no server.
    pub fn served_by(image: &str, words: &[&str]) -> Option<&'static Self> {
        match words {
            [] => Self::of_image(image),
            [shell, flags @ .., script]
                if is_among("sh ash bash dash", shell)
                    && flags.last().is_some_and(|flag| flag.contains('c')) =>
            {
                let script = script.replace("\\\n", " ");
                script.split([';', '&', '\n']).find_map(|command| {
                    let words: Vec<_> = command.split_whitespace().collect();
                    Self::started_by("", &words)
                })
            }
            _ => Self::started_by(image, words),
        }
    }

    fn started_by(image: &str, words: &[&str]) -> Option<&'static Self> {
        let mut words = words.iter().copied();
        if words
            .clone()
            .any(|word| matches!(word, "--help" | "--version" | "-V"))
        {
            return None;
        }

        let program = words.find(|word| *word != "exec" && !word.contains("entrypoint"))?;
        if program.starts_with('-') {
            // The image's entrypoint passes flags to the server.
            return Self::of_image(image);
        }
        DATABASES.iter().find(|own| is_among(own.servers, program))
    }

    /// Returns the data directory that the command or the environment names, if its value is known.
    pub fn chosen_directory<'a>(words: &[&'a str], env: &'a [String]) -> Option<&'a str> {
        let all = words.iter().copied().chain(env.iter().map(String::as_str));
        let parts = all.flat_map(|word| word.split([' ', '=', '\n', ';']));
        let value = parts.skip_while(|part| !SETTINGS.contains(part)).nth(1);
        value.filter(|path| path.starts_with('/'))
    }

    /// Returns the directories in which its images keep the data by default.
    pub fn directories(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.directories.split_whitespace()
    }
}
