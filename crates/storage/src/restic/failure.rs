//! Classifies restic's errors by their text, because release 0.14 exits with 1 for all of them.

use std::{io, time::Duration};

use shoal_types::{
    text::without_error_numbers,
    wire::backup::{Failure, FailureKind, Repository},
};

use super::{program::HOW_TO_UPGRADE, target::DIRECTORY};

/// The maximum number of characters that are quoted from restic's output.
const QUOTE_LIMIT: usize = 300;

/// restic exits with 0 after this message.
pub(super) const LOCK_STAYS: &str = "error while unlocking";
pub(super) const STRAY_KEY: &str = "repository already contains keys";
/// `init` writes the key before the config, and no command can remove a key without its config.
const INCOMPLETE: [&str; 4] = [
    STRAY_KEY,
    "repository already contains snapshots",
    "config or key ",
    "config cannot be loaded: ciphertext",
];

/// Lowercase phrases, strongest evidence first. Each has a space, so no volume's name matches it.
const PHRASES: [(FailureKind, &[&str]); 8] = [
    (FailureKind::Damaged, &INCOMPLETE),
    (FailureKind::WrongKey, &["wrong password or no key"]),
    (FailureKind::Locked, &["is already locked"]),
    (
        FailureKind::Full,
        &[
            "no space left",
            "quota exceeded",
            "cap exceeded",
            "insufficient storage",
            "minimum free d",
        ],
    ),
    (
        FailureKind::Damaged,
        &[
            "ciphertext verification failed",
            "invalid data returned",
            "id does not match",
            "unexpected pack id",
            "unexpected content in",
            "not found in index",
            "not found in repository",
        ],
    ),
    (
        FailureKind::Denied,
        &[
            "401 unauthorized",
            "403 forbidden",
            "access denied",
            "permission denied",
            "signature we calculated",
            "access key id",
            "host key verification failed",
            "read-only file system",
            "x509: ",
        ],
    ),
    (
        FailureKind::Unreachable,
        &[
            "dial tcp",
            "connection refused",
            "connection reset",
            "connection lost",
            "connection closed",
            "broken pipe",
            "i/o timeout",
            "handshake timeout",
            "timed out",
            "ssh: ",
            "ssh command exited",
            "unable to start the sftp session",
            "internal server error",
            "bad gateway",
            "service unavailable",
        ],
    ),
    // restic also prints these if it has lost the connection.
    (
        FailureKind::Damaged,
        &["repository contains errors", "load snapshot"],
    ),
];

/// Returns the class of an error output, and the line that shows it.
pub(super) fn classify(output: &str) -> (FailureKind, &str) {
    // ssh frames its warnings with lines of at signs.
    let lines = output.lines().filter(|line| !line.contains("@@@@"));
    let find = |test: &dyn Fn(&str) -> bool| lines.clone().find(|l| test(&l.to_lowercase()));
    for (kind, phrases) in PHRASES {
        if let Some(line) = find(&|line| phrases.iter().any(|phrase| line.contains(phrase))) {
            return (kind, line);
        }
    }

    let is_absent = |line: &str| line.contains("does not exist") || line.contains("no such file");
    for (kind, object) in [
        (FailureKind::Missing, "unable to open config file"),
        (FailureKind::Damaged, "load(<data/"),
    ] {
        if let Some(line) = find(&|line| line.contains(object) && is_absent(line)) {
            return (kind, line);
        }
    }

    let cause = find(&|line| line.starts_with("ignoring error") || line.contains("fatal:"));
    let line = cause.or_else(|| output.lines().rfind(|line| !line.trim().is_empty()));
    (FailureKind::Other, line.unwrap_or_default())
}

/// Turns restic's error output into a message for users.
pub(super) fn explain(repository: &Repository, output: &str) -> Failure {
    let (kind, line) = classify(output);
    let (target, path) = (&repository.target, &repository.path);
    // restic relays the output of ssh as "subprocess /ssh: LINE", and can exit after any line. So
    // only the errors of ssh's own connection attempt, which start with "ssh: ", are conclusive.
    let is_inconclusive =
        output.contains("unable to start the sftp session") && !line.contains("/ssh: ssh: ");

    let summary = match kind {
        FailureKind::Unreachable if is_inconclusive => format!(
            "cannot reach the backup target {target}, or it refuses the login, or it does not have the pinned SSH host key"
        ),
        FailureKind::Unreachable => format!("cannot reach the backup target {target}"),
        FailureKind::Denied if line.contains("x509: ") => {
            format!("the certificate of the backup target {target} is not trusted")
        }
        FailureKind::Denied if line.contains("Host key") => {
            format!("the backup target {target} does not have the pinned SSH host key")
        }
        FailureKind::Denied if line.contains(LOCK_STAYS) || line.contains("Remove(<lock/") => {
            format!("the backup target {target} must allow deletions in each repository's locks/")
        }
        FailureKind::Denied if line.contains("BucketExists") => format!(
            "the backup target {target} denies access (check the credentials; restic 0.14 and \
             0.15 also need s3:ListBucket for the whole bucket: to replace them, {HOW_TO_UPGRADE})"
        ),
        FailureKind::Denied => {
            format!("the backup target {target} denies access (check the credentials)")
        }
        FailureKind::Missing => format!("the backup target {target} has no repository {path}"),
        FailureKind::WrongKey => format!("the key does not open repository {path} in {target}"),
        FailureKind::Locked => {
            format!("repository {path} is locked (a lock expires 30 minutes after its process)")
        }
        FailureKind::Full if line.contains("/scratch/") || line.contains(" /data/") => {
            "the node's disk is full".to_owned()
        }
        FailureKind::Full if line.contains("cap exceeded") => {
            format!("the backup target {target} has reached a cap of its account")
        }
        FailureKind::Full => format!("the backup target {target} is full"),
        FailureKind::Damaged if INCOMPLETE.iter().any(|phrase| line.contains(phrase)) => format!(
            "repository {path} in {target} is damaged, or its creation was interrupted (rename \
             that directory at the target, and run \"shoal backup init\" again)"
        ),
        FailureKind::Damaged => format!("repository {path} in {target} is damaged"),
        FailureKind::Program | FailureKind::Other => format!("restic failed on repository {path}"),
    };
    Failure::new(kind, format!("{summary}: {}", quote(repository, line)))
}

/// Describes a command that made no progress. Its last error may be one that it kept retrying.
pub(super) fn stalled(
    repository: &Repository,
    command: &str,
    timeout: Duration,
    errors: &str,
) -> Failure {
    let seconds = timeout.as_secs();
    let cause =
        format!("timed out after {seconds} seconds without progress in \"restic {command}\"");
    let failure = explain(repository, &cause);

    match errors.lines().rfind(|line| !line.trim().is_empty()) {
        Some(line) => {
            let line = quote(repository, line);
            Failure::new(failure.kind, format!("{failure}; its last error: {line}"))
        }
        None => failure,
    }
}

/// Removes credentials and control characters from a line of restic's output.
fn quote(repository: &Repository, line: &str) -> String {
    // Newer releases wrap their errors in JSON.
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = json["message"]
        .as_str()
        .and_then(|text| text.lines().next());
    let mut text = message.unwrap_or(line).replace("Fatal: ", "");

    for secret in [&repository.password.0, &repository.target.secret.0] {
        if !secret.is_empty() {
            text = text.replace(secret.as_str(), "***");
        }
    }
    // A URL has the password in an escaped form.
    let without_login = |word: &str| match (word.split_once("://"), word.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
        _ => word.to_owned(),
    };
    let words: Vec<String> = text.split_whitespace().map(without_login).collect();

    let text = words
        .join(" ")
        .replace(DIRECTORY, &repository.target.address);
    let printable = text.chars().filter(|c| !c.is_control());
    printable.take(QUOTE_LIMIT).collect()
}

/// Describes an error of the node itself.
pub(super) fn local(action: &str, error: &io::Error) -> Failure {
    let cause = without_error_numbers(&error.to_string());
    let kind = match error.kind() {
        io::ErrorKind::NotConnected => return Failure::new(FailureKind::Unreachable, cause),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FailureKind::Full,
        _ => FailureKind::Other,
    };
    Failure::new(kind, format!("failed to {action}: {cause}"))
}

#[cfg(test)]
mod tests {
    use shoal_types::{object::Sensitive, wire::backup::Target};

    use super::*;

    #[test]
    fn only_a_definite_answer_means_a_missing_repository() {
        for (cause, kind) in [
            (
                "Stat: The specified key does not exist.",
                FailureKind::Missing,
            ),
            (
                "stat /r/config: no such file or directory",
                FailureKind::Missing,
            ),
            (
                "dial tcp: lookup s3: no such host",
                FailureKind::Unreachable,
            ),
            (
                "The Access Key Id you provided does not exist",
                FailureKind::Denied,
            ),
            ("context canceled", FailureKind::Other),
        ] {
            let output = format!("Fatal: unable to open config file: {cause}");
            assert_eq!(classify(&output).0, kind, "{cause}");
        }
    }

    #[test]
    fn a_lost_connection_neither_causes_nor_hides_damage() {
        let lost = "read: connection reset by peer\nFatal: repository contains errors";
        assert_eq!(classify(lost).0, FailureKind::Unreachable);

        let both = format!("{lost}\nPack ID does not match");
        assert_eq!(classify(&both).0, FailureKind::Damaged);
    }

    #[test]
    fn limits_of_a_key_or_account_are_named() {
        let repository = Repository {
            target: Target::default(),
            path: "probe".to_owned(),
            password: Sensitive::default(),
        };
        for (output, advice) in [
            ("client.BucketExists: Access Denied.", "s3:ListBucket"),
            ("error while unlocking: Access Denied", "locks/"),
            ("download cap exceeded", "a cap of its account"),
        ] {
            assert!(
                explain(&repository, output).message.contains(advice),
                "{output}"
            );
        }
    }

    #[test]
    fn a_changed_host_key_is_named_wherever_restic_cuts_off_the_output_of_ssh() {
        let repository = Repository {
            target: Target::default(),
            path: "probe".to_owned(),
            password: Sensitive::default(),
        };
        let message = |relayed: &[&str]| {
            let relayed = relayed.iter().map(|l| format!("subprocess /ssh: {l}"));
            let last = "Fatal: unable to start the sftp session, error: EOF".to_owned();
            let lines: Vec<String> = relayed.chain([last]).collect();
            explain(&repository, &lines.join("\n")).message
        };

        let warning = [
            "@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@",
            "@    WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!     @",
            "@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@",
            "Offending ED25519 key in /ssh-hosts:1",
            "Host key verification failed.",
        ];
        for count in 0..=warning.len() {
            let message = message(&warning[..count]);
            assert!(message.contains("the pinned SSH host key"), "{message}");
            assert!(!message.contains("@@"), "{message}");
        }

        let refused = message(&["ssh: connect to host nas port 22: Connection refused"]);
        assert!(refused.ends_with("Connection refused"), "{refused}");
        assert!(!refused.contains("host key"), "{refused}");
    }

    #[test]
    fn a_timeout_names_the_command_and_its_last_error() {
        let repository = Repository {
            target: Target::default(),
            path: "cluster".to_owned(),
            password: Sensitive("hunter2".to_owned()),
        };

        for (errors, end) in [
            ("", "60 seconds without progress in \"restic init\""),
            (
                "first\nSlowDown hunter2\n\n",
                "init\"; its last error: SlowDown ***",
            ),
        ] {
            let failure = stalled(&repository, "init", Duration::from_mins(1), errors);
            assert_eq!(failure.kind, FailureKind::Unreachable);
            assert!(failure.message.ends_with(end), "{failure}");
        }
    }

    #[test]
    fn quoted_output_has_no_secrets_or_control_characters() {
        let repository = Repository {
            target: Target {
                secret: Sensitive("p@ss".to_owned()),
                ..Target::default()
            },
            path: "cluster".to_owned(),
            password: Sensitive("hunter2".to_owned()),
        };

        let line = "Fatal: rest:http://me:p%40ss@host/a p@ss hunter2 \x1b[2K";
        assert_eq!(quote(&repository, line), "rest:http://host/a *** *** [2K");
    }
}
