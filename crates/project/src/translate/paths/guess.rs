//! Guesses whether a writable path of the project holds files to ship or an application's data.
//!
//! The guess chooses between a copy for each replica and one volume. Both keep writes, and both
//! receive changed files.

/// What the client's machine has at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Local {
    Missing,
    File {
        is_empty: bool,
    },
    /// The relative paths of some of its files, without placeholders such as `.gitkeep`.
    Directory(Vec<String>),
}

impl Local {
    pub fn has_content(&self) -> bool {
        match self {
            Self::Missing => false,
            Self::File { is_empty } => !is_empty,
            Self::Directory(files) => !files.is_empty(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guess {
    Files,
    Data,
}

const DATA_WORDS: &str = "acme appdata attachments backup backups cache data database datadir db \
    dbdata downloads dumps letsencrypt log logs media out output pgdata sessions spool state \
    storage store tmp upload uploads";
const FILES_WORDS: &str = "app assets bin certs cfg code conf config configs configuration \
    dashboards dist entrypoint etc hooks htdocs html init initdb jwt migrations provisioning \
    public rules script scripts secrets settings setup site src ssl static templates themes tls www";
const FILES_EXTENSIONS: &str = "caddyfile cfg cnf conf crt css env hcl htm html ini js key lua \
    pem php properties py rb sh sql template tmpl toml ts vcl xml yaml yml";
const DATA_EXTENSIONS: &str = "aof db log rdb sqlite sqlite3";
const DATA_FILES: &str = "acme.json";
/// Each marks the directory of a database server.
const SERVER_FILES: &str = "ibdata1 pg_version wiredtiger";
const DATA_TARGETS: [&str; 4] = ["/data/", "/var/lib/", "/var/log/", "/var/spool/"];
const FILES_TARGETS: [&str; 3] = ["/etc/", "/usr/", "/run/secrets/"];
/// Images only read their scripts from these directories.
const ENTRYPOINT: &str = "/docker-entrypoint";

/// Returns `None` if the path is ambiguous. `path` is relative to the project, and `targets` are
/// its writable mounts.
pub(crate) fn guess(path: &str, targets: &[&str], local: &Local) -> Option<Guess> {
    let is_below = |prefixes: &[&str]| {
        let mut targets = targets.iter().map(|target| format!("{target}/"));
        targets.any(|target| prefixes.iter().any(|prefix| target.starts_with(prefix)))
    };
    let data_if = |is_data| Some(if is_data { Guess::Data } else { Guess::Files });
    if targets.iter().all(|target| target.starts_with(ENTRYPOINT)) || name(path).ends_with('.') {
        return Some(Guess::Files);
    }

    let files = match local {
        Local::Missing => return data_if(!is_source_file(path)),
        Local::File { is_empty } => {
            let awaits_content = *is_empty && !is_source_file(path) && !is_below(&FILES_TARGETS);
            return data_if(is_data_file(path) || awaits_content);
        }
        Local::Directory(files) if files.is_empty() => return Some(Guess::Data),
        Local::Directory(files) => files,
    };

    let of_source = by_name(path);
    if files
        .iter()
        .any(|file| !file.contains('/') && is_data_file(file))
    {
        return (of_source != Some(Guess::Files)).then_some(Guess::Data);
    }
    // By convention, an image with `/config` keeps its state there.
    let of_target = |target: &&str| match target.trim_end_matches('/') {
        "/config" => Some(Guess::Data),
        target => by_name(target),
    };
    of_source
        .or_else(|| {
            targets
                .iter()
                .filter_map(of_target)
                .max_by_key(|guess| *guess == Guess::Data)
        })
        .or_else(|| is_below(&DATA_TARGETS).then_some(Guess::Data))
        .or_else(|| is_below(&FILES_TARGETS).then_some(Guess::Files))
        .or_else(|| path.rsplit('/').find_map(by_name))
        .or_else(|| {
            let sources = files.iter().filter(|file| is_source_file(file)).count();
            (2 * sources >= files.len()).then_some(Guess::Files)
        })
        // Programs keep their state in a hidden directory, such as `~/.myapp`.
        .or_else(|| {
            targets
                .iter()
                .all(|target| name(target).starts_with('.'))
                .then_some(Guess::Data)
        })
}

/// Returns whether the path evidently has nothing but a database or logs.
pub(crate) fn is_database(path: &str, local: &Local) -> bool {
    let Local::Directory(files) = local else {
        return is_data_file(path);
    };
    let is_state =
        |file: &String| is_data_file(file.trim_end_matches("-wal").trim_end_matches("-shm"));
    files.iter().all(is_state) || files.iter().any(|file| is_in(SERVER_FILES, name(file)))
}

/// Judges the last component of `path` by its last known word: `db-init` is not data.
fn by_name(path: &str) -> Option<Guess> {
    name(path)
        .rsplit(|c: char| !c.is_ascii_alphabetic())
        .find_map(|word| {
            let data = is_in(DATA_WORDS, word).then_some(Guess::Data);
            data.or_else(|| is_in(FILES_WORDS, word).then_some(Guess::Files))
        })
}

pub(super) fn is_source_file(path: &str) -> bool {
    name(path).eq_ignore_ascii_case("Caddyfile") || has_extension(path, FILES_EXTENSIONS)
}

fn is_data_file(path: &str) -> bool {
    is_in(DATA_FILES, name(path))
        || is_in(SERVER_FILES, name(path))
        || has_extension(path, DATA_EXTENSIONS)
}

fn has_extension(path: &str, list: &str) -> bool {
    name(path)
        .rsplit_once('.')
        .is_some_and(|(_, extension)| is_in(list, extension))
}

fn name(path: &str) -> &str {
    path.rsplit('/')
        .find(|name| !name.is_empty())
        .unwrap_or_default()
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ')
        .any(|known| known.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::{Guess::*, *};

    #[test]
    fn common_writable_mounts_are_classified() {
        let with = |file: &str| Local::Directory(vec![file.to_owned()]);
        let file = |is_empty| Local::File { is_empty };
        for (mount, local, expected) in [
            ("./pg:/var/lib/postgresql", Local::Missing, Some(Data)),
            ("./config:/etc/gitlab", Local::Missing, Some(Data)),
            ("./site.conf:/etc/site.conf", Local::Missing, Some(Files)),
            (
                "./x:/docker-entrypoint-initdb.d",
                Local::Missing,
                Some(Files),
            ),
            (
                "./plugins:/plugins",
                Local::Directory(Vec::new()),
                Some(Data),
            ),
            ("./data:/etc/app/data", with("seed.yml"), Some(Data)),
            ("./pg:/srv/pg", with("PG_VERSION"), Some(Data)),
            ("./sso:/config", with("users.yml"), Some(Data)),
            ("./data/blog:/srv/blog", with("logo.png"), Some(Data)),
            ("./proxy:/etc/proxy", with("rules"), Some(Files)),
            ("./db-init:/opt/x", with("first"), Some(Files)),
            ("./custom:/custom", with("module.py"), Some(Files)),
            (".:/app", with("dev.db"), Some(Files)),
            ("./settings.json:/settings.json", file(false), Some(Files)),
            ("./custom.css:/custom.css", file(true), Some(Files)),
            ("./acme.json:/etc/acme.json", file(false), Some(Data)),
            ("./history:/history", file(true), Some(Data)),
            ("./bot:/home/me/.bot", with("identity"), Some(Data)),
            ("./jwt:/opt/jwt", with("token.hex"), Some(Files)),
            ("./things:/things", with("one.txt"), None),
            ("./src:/app", with("db.sqlite3"), None),
        ] {
            let (path, target) = mount.split_once(':').unwrap();
            assert_eq!(guess(path, &[target], &local), expected, "{mount}");
        }
    }
}
