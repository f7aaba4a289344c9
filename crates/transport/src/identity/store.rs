//! Credentials on disk.
//!
//! ```text
//! dir/current -> set-4f1c…      replaced atomically; nothing else changes
//! dir/set-4f1c…/{node.crt,node.key,ca.crt}
//! dir/{node.crt,node.key,ca.crt} -> current/…
//! ```
//!
//! A set is complete and on disk before `current` names it, and is never written to again. Readers
//! resolve `current` once, so they too see one set.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink},
    path::Path,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustls_pki_types::{
    CertificateDer, PrivatePkcs8KeyDer,
    pem::{self, PemObject},
};

use super::{Credentials, CredentialsError, NodeKey};
use crate::lock::Seal;

const CURRENT: &str = "current";
const SET: &str = "set-";
const CERTIFICATE: &str = "node.crt";
const KEY: &str = "node.key";
const ROOT: &str = "ca.crt";
/// The PEM label of an encrypted key, instead of `PRIVATE KEY`.
const SEALED: &str = "SHOAL LOCKED KEY";

impl Credentials {
    /// Saves the credentials in `dir`, which is created if needed, as the PEM files `node.crt`, `node.key` (readable
    /// only by the owner) and `ca.crt`. All three are replaced atomically.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        save(self, dir, None)
    }

    /// Saves the credentials with the key encrypted by `seal`.
    pub fn save_sealed(&self, dir: &Path, seal: &Seal) -> io::Result<()> {
        save(self, dir, Some(seal))
    }

    /// Loads the credentials that [`save`](Self::save) wrote to `dir`. Returns `None` if there are none.
    pub fn load(dir: &Path) -> Result<Option<Self>, CredentialsError> {
        load(dir, None)
    }

    /// Loads the credentials that [`save_sealed`](Self::save_sealed) or [`save`](Self::save) wrote.
    pub fn load_sealed(dir: &Path, seal: &Seal) -> Result<Option<Self>, CredentialsError> {
        load(dir, Some(seal))
    }
}

fn save(credentials: &Credentials, dir: &Path, seal: Option<&Seal>) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;
    if let Some(parent) = dir.canonicalize()?.parent() {
        sync(parent)?;
    }
    let name = format!("{SET}{:016x}", rand::random::<u64>());
    let set = dir.join(&name);
    let written = write_set(credentials, &set, seal)
        // The set must be durable before a link points to it.
        .and_then(|()| sync(dir))
        .and_then(|()| replace_link(dir, CURRENT, &name));
    if let Err(error) = written {
        // No link points to the set, and it contains a private key.
        drop(fs::remove_dir_all(&set));
        return Err(error);
    }
    for file in [CERTIFICATE, KEY, ROOT] {
        let target = format!("{CURRENT}/{file}");
        if fs::read_link(dir.join(file)).is_ok_and(|to| to == Path::new(&target)) {
            continue;
        }
        replace_link(dir, file, &target)?;
    }
    sync(dir)?;
    sweep(dir, &name);
    Ok(())
}

fn write_set(credentials: &Credentials, set: &Path, seal: Option<&Seal>) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(set)?;
    let write = |name: &str, label: &str, mode: u32, blocks: &[&[u8]]| {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(set.join(name))?;
        for der in blocks {
            file.write_all(encode_pem(label, der).as_bytes())?;
        }
        file.sync_all()
    };
    let key = credentials.0.key.pkcs8();
    match seal {
        Some(seal) => write(KEY, SEALED, 0o600, &[&seal.close(key)])?,
        None => write(KEY, "PRIVATE KEY", 0o600, &[key])?,
    }
    write(
        CERTIFICATE,
        "CERTIFICATE",
        0o644,
        &[credentials.certificate()],
    )?;
    write(ROOT, "CERTIFICATE", 0o644, &credentials.trusted_roots())?;
    sync(set)
}

/// Atomically creates or replaces `dir/name` with a link to `target`.
fn replace_link(dir: &Path, name: &str, target: &str) -> io::Result<()> {
    let new = dir.join(format!("{SET}{:016x}.link", rand::random::<u64>()));
    symlink(target, &new)?;
    fs::rename(&new, dir.join(name)).inspect_err(|_| drop(fs::remove_file(&new)))
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Removes the sets that `current` does not point to: older ones, and leftovers of a crash.
fn sweep(dir: &Path, keep: &str) {
    let Ok(entries) = fs::read_dir(dir) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        if !name.starts_with(SET) || name == keep {
            continue;
        }
        let removed = match entry.file_type() {
            Ok(kind) if kind.is_dir() => fs::remove_dir_all(entry.path()),
            _ => fs::remove_file(entry.path()),
        };
        if let Err(error) = removed {
            tracing::warn!(path = %entry.path().display(), %error, "failed to remove old credentials");
        }
    }
}

fn load(dir: &Path, seal: Option<&Seal>) -> Result<Option<Credentials>, CredentialsError> {
    let current = dir.join(CURRENT);
    loop {
        let name = match fs::read_link(&current) {
            Ok(name) => name,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(CredentialsError::Read {
                    path: current,
                    source,
                });
            }
        };
        let loaded = load_set(&dir.join(&name), seal);
        // A set may be replaced and deleted while it is being read. Retry with the newer one.
        let replaced = || fs::read_link(&current).is_ok_and(|now| now != name);
        match loaded {
            Err(CredentialsError::Read { .. }) if replaced() => {}
            loaded => return loaded.map(Some),
        }
    }
}

fn load_set(set: &Path, seal: Option<&Seal>) -> Result<Credentials, CredentialsError> {
    let mut key = read(set, KEY)?;
    if let Some(sealed) = decode_pem(SEALED, &key) {
        let opened = seal.and_then(|seal| seal.open(&sealed));
        let opened = opened.ok_or_else(|| CredentialsError::Locked {
            path: set.join(KEY),
        })?;
        key = encode_pem("PRIVATE KEY", &opened).into_bytes();
    }
    let key = PrivatePkcs8KeyDer::from_pem_slice(&key)
        .ok()
        .and_then(|der| NodeKey::from_pkcs8(der.secret_pkcs8_der()).ok())
        .ok_or_else(|| damaged(set, KEY, "P-256 private key in PKCS #8"))?;
    let certificates = |name| {
        let text = read(set, name)?;
        let blocks = CertificateDer::pem_slice_iter(&text).map(|der| der.map(|der| der.to_vec()));
        match blocks.collect::<Result<Vec<_>, pem::Error>>() {
            Ok(blocks) if !blocks.is_empty() => Ok(blocks.concat()),
            _ => Err(damaged(set, name, "certificate")),
        }
    };
    Credentials::new(key, certificates(CERTIFICATE)?, certificates(ROOT)?).map_err(|source| {
        CredentialsError::Unfit {
            dir: set.to_owned(),
            source: Box::new(source),
        }
    })
}

fn read(set: &Path, name: &str) -> Result<Vec<u8>, CredentialsError> {
    let path = set.join(name);
    fs::read(&path).map_err(|source| CredentialsError::Read { path, source })
}

fn damaged(set: &Path, name: &str, what: &'static str) -> CredentialsError {
    CredentialsError::Damaged {
        path: set.join(name),
        what,
    }
}

/// Decodes the PEM block with this label.
fn decode_pem(label: &str, text: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(text).ok()?;
    let body = text.strip_prefix(&format!("-----BEGIN {label}-----\n"))?;
    let (body, _end) = body.split_once("-----")?;
    BASE64_STANDARD.decode(body.replace('\n', "")).ok()
}

/// Encodes `der` as PEM (RFC 7468).
fn encode_pem(label: &str, der: &[u8]) -> String {
    let body = BASE64_STANDARD.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in body.as_bytes().chunks(64) {
        text.extend(line.iter().copied().map(char::from));
        text.push('\n');
    }
    text + &format!("-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::fs::PermissionsExt,
        process::{Command, Stdio},
        time::{Duration, Instant},
    };

    use rand::RngExt;
    use shoal_types::spec::Role;

    use super::*;
    use crate::testing::{Swarm, node};

    /// Names the directory in which the crash test's child process saves.
    const SAVE_IN: &str = "SHOAL_TEST_SAVE_CREDENTIALS_IN";

    #[test]
    fn node_credentials_can_be_saved_and_loaded_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("made/if/need/be");
        assert!(Credentials::load(&dir).expect("no error").is_none());
        let saved = Swarm::new(1).credentials(7, Role::Manager);
        saved.save(&dir).expect("saved");
        let loaded = Credentials::load(&dir).expect("loads").expect("is there");
        assert_eq!(loaded.identity(), saved.identity());
        assert_eq!(loaded.certificate(), saved.certificate());
        assert_eq!(loaded.root_certificate(), saved.root_certificate());
        assert_eq!(loaded.0.key.pkcs8(), saved.0.key.pkcs8());
        assert_eq!(loaded.validity(), saved.validity());
    }

    #[test]
    fn a_node_saves_both_root_certificates_during_ca_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let (old, new) = (Swarm::new(1), Swarm::new(1));
        let saved = new.credentials_trusting(&old, 7, Role::Worker);
        saved.save(dir.path()).expect("saved");
        let loaded = Credentials::load(dir.path()).expect("loads");
        let loaded = loaded.expect("is there");
        assert_eq!(loaded.trusted_roots(), [&new.root[..], &old.root[..]]);
    }

    #[test]
    fn an_encrypted_node_key_loads_only_with_the_correct_encryption_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let saved = Swarm::new(1).credentials(7, Role::Manager);
        let (seal, other) = (Seal::new([1; 32]), Seal::new([2; 32]));
        saved.save_sealed(dir.path(), &seal).expect("saved");
        let text = fs::read_to_string(dir.path().join(KEY)).expect("text");
        assert!(text.starts_with("-----BEGIN SHOAL LOCKED KEY-----\n"));
        for wrong in [
            Credentials::load(dir.path()),
            Credentials::load_sealed(dir.path(), &other),
        ] {
            assert!(matches!(wrong, Err(CredentialsError::Locked { .. })));
        }
        let load = || Credentials::load_sealed(dir.path(), &seal);
        let loaded = load().expect("loads").expect("is there");
        assert_eq!(loaded.0.key.pkcs8(), saved.0.key.pkcs8());
        saved.save(dir.path()).expect("saved");
        assert!(load().expect("loads").is_some());
    }

    #[test]
    fn a_saved_node_key_is_readable_only_by_its_owner() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("certificates");
        let swarm = Swarm::new(1);
        for n in 1..=3 {
            swarm
                .credentials(n, Role::Worker)
                .save(&path)
                .expect("saved");
        }
        let mode = |path: &Path| fs::metadata(path).expect("is there").permissions().mode() & 0o777;
        assert_eq!(mode(&path.join(KEY)), 0o600);
        assert_eq!(mode(&path.join(CURRENT)), 0o700);
        assert_eq!(mode(&path), 0o700);
        let mut names: Vec<String> = fs::read_dir(&path)
            .expect("listed")
            .map(|entry| {
                entry
                    .expect("entry")
                    .file_name()
                    .into_string()
                    .expect("text")
            })
            .filter(|name| !name.starts_with(SET))
            .collect();
        names.sort();
        assert_eq!(names, [ROOT, CURRENT, CERTIFICATE, KEY]);
        assert_eq!(fs::read_dir(&path).expect("listed").count(), 5);
        for file in [ROOT, CERTIFICATE, KEY] {
            let text = fs::read_to_string(path.join(file)).expect("text");
            assert!(text.starts_with("-----BEGIN ") && text.lines().all(|line| line.len() <= 64));
        }
    }

    #[test]
    fn loading_credentials_ignores_files_left_by_an_interrupted_save() {
        let dir = tempfile::tempdir().expect("a directory");
        let swarm = Swarm::new(1);
        swarm
            .credentials(1, Role::Worker)
            .save(dir.path())
            .expect("saved");
        let half = dir.path().join("set-0123");
        fs::create_dir(&half).expect("made");
        fs::write(half.join(KEY), "-----BEGIN PRIV").expect("written");
        symlink("set-0123", dir.path().join("set-4567.link")).expect("linked");
        let loaded = Credentials::load(dir.path())
            .expect("loads")
            .expect("is there");
        assert_eq!(loaded.identity().node, node(1));
        swarm
            .credentials(2, Role::Worker)
            .save(dir.path())
            .expect("saved");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 5);
    }

    #[test]
    fn failing_to_save_node_credentials_does_not_leave_files_behind() {
        let dir = tempfile::tempdir().expect("a directory");
        let credentials = Swarm::new(1).credentials(1, Role::Worker);
        // A directory at this path keeps the symlink from being installed.
        fs::create_dir(dir.path().join(CURRENT)).expect("made");
        credentials.save(dir.path()).expect_err("must fail");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1);
        let file = dir.path().join("file");
        fs::write(&file, "").expect("written");
        credentials.save(&file).expect_err("must fail");
    }

    #[test]
    fn loading_damaged_or_mismatched_credential_files_fails_with_the_reason() {
        let dir = tempfile::tempdir().expect("a directory");
        let (one, other) = (Swarm::new(1), Swarm::new(2));
        let saved = one.credentials(1, Role::Worker);
        let stranger = other.credentials(1, Role::Worker);
        let change = |file: &str, text: &str| {
            saved.save(dir.path()).expect("saved");
            fs::write(dir.path().join(file), text).expect("written");
            Credentials::load(dir.path()).expect_err("must not load")
        };
        let pem = |der| encode_pem("CERTIFICATE", der);
        let key = encode_pem("PRIVATE KEY", stranger.0.key.pkcs8());
        for (file, text, part) in [
            (
                KEY,
                "",
                "node.key does not contain a valid P-256 private key",
            ),
            (
                CERTIFICATE,
                "x",
                "node.crt does not contain a valid certificate",
            ),
            (ROOT, "", "ca.crt does not contain a valid certificate"),
        ] {
            let error = change(file, text).to_string();
            assert!(
                error.contains(part) && error.contains("join again"),
                "{error}"
            );
        }
        for (file, text, expected) in [
            (KEY, key, "does not match the certificate"),
            (
                CERTIFICATE,
                pem(stranger.certificate()),
                "does not match the certificate",
            ),
            (
                ROOT,
                pem(stranger.root_certificate()),
                "not signed by the root",
            ),
            (CERTIFICATE, pem(saved.root_certificate()), "no OU"),
        ] {
            let error = change(file, &text);
            let source = std::error::Error::source(&error).expect("has a source");
            assert!(source.to_string().contains(expected), "{source}");
        }
        saved.save(dir.path()).expect("saved");
        fs::remove_file(dir.path().join(KEY)).expect("removed the link only");
        assert!(Credentials::load(dir.path()).expect("loads").is_some());
        fs::remove_file(dir.path().join(CURRENT).join(KEY)).expect("removed");
        assert!(matches!(
            Credentials::load(dir.path()),
            Err(CredentialsError::Read { .. })
        ));
    }

    #[test]
    fn credentials_stay_consistent_while_they_are_being_saved() {
        let dir = tempfile::tempdir().expect("a directory");
        let sets = [Swarm::new(1), Swarm::new(2)].map(|swarm| swarm.credentials(1, Role::Worker));
        sets[0].save(dir.path()).expect("saved");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for n in 0..200 {
                    sets[n % 2].save(dir.path()).expect("saved");
                }
            });
            while !writer.is_finished() {
                let loaded = Credentials::load(dir.path());
                assert!(loaded.expect("never a mixture").is_some());
                // Poll rapidly, to catch even a brief absence of the link.
                for _ in 0..200 {
                    fs::read_link(dir.path().join(CURRENT)).expect("always there");
                }
            }
        });
    }

    #[test]
    fn credentials_stay_intact_if_the_process_is_killed_while_saving() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut found = 0;
        for _ in 0..12 {
            let mut child = Command::new(std::env::current_exe().expect("this program"))
                .args([
                    "--exact",
                    "--ignored",
                    "identity::store::tests::helper_saves_credentials_in_an_endless_loop",
                ])
                .env(SAVE_IN, dir.path())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("started");
            let before = fs::read_link(dir.path().join(CURRENT)).ok();
            let started = Instant::now();
            while fs::read_link(dir.path().join(CURRENT)).ok() == before {
                assert!(
                    started.elapsed() < Duration::from_secs(20),
                    "the child saved nothing"
                );
                std::thread::yield_now();
            }
            // Kill the child at a random point of a save.
            std::thread::sleep(Duration::from_micros(rand::rng().random_range(0..8000)));
            child.kill().expect("killed");
            child.wait().expect("ended");
            let loaded = Credentials::load(dir.path()).expect("never a mixture");
            found += usize::from(loaded.is_some());
        }
        assert_eq!(found, 12);
    }

    #[test]
    #[ignore = "never ends; the crash test starts and kills it"]
    fn helper_saves_credentials_in_an_endless_loop() {
        let Some(dir) = std::env::var_os(SAVE_IN) else {
            return;
        };
        let sets = [Swarm::new(1), Swarm::new(2)].map(|swarm| swarm.credentials(1, Role::Worker));
        for set in sets.iter().cycle() {
            set.save(Path::new(&dir)).expect("saved");
        }
    }
}
