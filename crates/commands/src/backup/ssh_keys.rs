//! Reads SSH keys in the forms in which users have them.

use base64::{Engine as _, engine::general_purpose::STANDARD};

/// The start of a private key in OpenSSH's format. The name of its cipher follows.
const MAGIC: &[u8] = b"openssh-key-v1\0";
const NO_CIPHER: &[u8] = b"\0\0\0\x04none";

/// Returns a private key without the whitespace that `ssh` refuses, or the reason why it is unusable.
pub(crate) fn private_key(text: &str) -> Result<String, &'static str> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let body: String = lines
        .clone()
        .filter(|line| !line.starts_with('-'))
        .collect();
    let body = STANDARD.decode(body).unwrap_or_default();

    let has_cipher = body
        .strip_prefix(MAGIC)
        .is_some_and(|rest| !rest.starts_with(NO_CIPHER));
    if has_cipher || text.contains(",ENCRYPTED") || text.contains("ENCRYPTED PRIVATE KEY") {
        return Err(
            "the key has a passphrase, which the nodes cannot enter. Create a separate key with: ssh-keygen -N '' -f FILE",
        );
    }
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

/// Returns `TYPE BASE64` from a line of a `.pub` file, of `known_hosts` or of `ssh-keyscan`.
/// Any other line is returned as it is, and fails the validation of the target.
pub(crate) fn host_key(line: &str) -> String {
    let words: Vec<&str> = line
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::split_whitespace)
        .collect();
    // A third word before the key would be a marker such as `@revoked`.
    let key = words
        .windows(2)
        .take(2)
        .find(|pair| pair[1].starts_with("AAAA"));
    key.map_or_else(|| line.to_owned(), |pair| pair.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_lose_their_blanks_and_must_have_no_passphrase() {
        let key = |cipher: &[u8]| {
            let body = STANDARD.encode([MAGIC, cipher].concat());
            format!("-----BEGIN KEY-----\n{body}\n-----END KEY-----\n")
        };
        let pasted = key(NO_CIPHER).replace('\n', " \r\n  ");
        assert_eq!(private_key(&pasted), Ok(key(NO_CIPHER)));
        assert!(private_key(&key(b"\0\0\0\naes256-ctr")).is_err());
        assert!(private_key("Proc-Type: 4,ENCRYPTED").is_err());
    }

    #[test]
    fn host_keys_lose_their_host_and_comment() {
        for line in [
            "ssh-rsa AAAAB3",
            "ssh-rsa AAAAB3 root@nas",
            "[nas]:22 ssh-rsa AAAAB3",
        ] {
            assert_eq!(host_key(line), "ssh-rsa AAAAB3");
        }
        assert!(host_key("@revoked nas ssh-rsa AAAAB3").starts_with('@'));
    }
}
