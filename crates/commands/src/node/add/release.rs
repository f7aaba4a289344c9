//! Reads verified files from a release that `deploy/release.sh` built.

use std::{error::Error, fs, iter, path::PathBuf, time::Duration};

use reqwest::Url;
use shoal_image_name::digest::Digest;
use tokio_rustls::rustls::crypto::aws_lc_rs;

use crate::{
    error::{CliError, Result},
    output,
};

const CHECKSUMS: &str = "SHA256SUMS";
const MAX_CHECKSUMS_MIB: u64 = 1;
const MAX_FILE_MIB: u64 = 1024;
/// A download fails if it makes no progress for this long.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) enum Release {
    Directory(PathBuf),
    /// The digest is that of the checksums, which the user has obtained another way.
    Web(Url, Option<Digest>),
}

impl Release {
    pub(super) fn at(location: &str) -> Result<Self> {
        if !location.is_empty() && !location.contains("://") {
            return Ok(Self::Directory(location.into()));
        }
        match Url::parse(location) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => Self::web(url),
            _ => Err(CliError::message(
                "invalid --release: expected a directory, or a URL that starts with https:// or http://",
            )),
        }
    }

    fn web(mut url: Url) -> Result<Self> {
        let parse = |text: &str| {
            let hex = text.strip_prefix("sha256=");
            let digest = hex.and_then(|hex| format!("sha256:{}", hex.to_lowercase()).parse().ok());
            digest.ok_or_else(|| {
                CliError::message(
                    "invalid --release: expected #sha256= and 64 hexadecimal digits after the URL",
                )
            })
        };
        let pinned = url.fragment().map(parse).transpose()?;
        if pinned.is_none() && url.scheme() == "http" {
            return Err(CliError::message(format!(
                "plain HTTP does not authenticate a release: use https://, or append #sha256=DIGEST to the URL, \
                 with the output of \"sha256sum {CHECKSUMS}\" on a copy that you trust"
            )));
        }

        url.set_fragment(None);
        Ok(Self::Web(url, pinned))
    }

    pub(super) async fn has(&self, name: &str) -> Result<bool> {
        Ok(checksum(&self.checksums().await?, name).is_some())
    }

    async fn checksums(&self) -> Result<String> {
        let sums = self.read(CHECKSUMS, MAX_CHECKSUMS_MIB).await?;
        if matches!(self, Self::Web(_, Some(pinned)) if *pinned != Digest::of(&sums)) {
            return Err(CliError::message(format!(
                "{} does not match the digest in --release. No server was changed",
                self.describe(CHECKSUMS)
            )));
        }
        Ok(String::from_utf8_lossy(&sums).into_owned())
    }

    /// Returns the contents of the file `name`, if they match the release's checksum.
    pub(super) async fn verified(&self, name: &str) -> Result<Vec<u8>> {
        let sums = self.checksums().await?;
        let Some(expected) = checksum(&sums, name) else {
            return Err(CliError::message(format!(
                "{} does not list {name}. Pass a release with this client's version and the server's architecture to --release",
                self.describe(CHECKSUMS)
            )));
        };

        if matches!(self, Self::Web(..)) {
            output::note(format!("Downloading {}", self.describe(name)));
        }
        let bytes = self.read(name, MAX_FILE_MIB).await?;
        if !Digest::of(&bytes).hex().eq_ignore_ascii_case(expected) {
            return Err(CliError::message(format!(
                "{} is damaged: it does not match its checksum in {CHECKSUMS}. No server was changed. \
                 Try again, or pass another copy of the release to --release",
                self.describe(name)
            )));
        }
        Ok(bytes)
    }

    async fn read(&self, name: &str, max_mib: u64) -> Result<Vec<u8>> {
        let limit = max_mib << 20;
        let bytes = match self {
            Self::Directory(directory) => {
                let path = directory.join(name);
                let metadata = fs::metadata(&path).map_err(CliError::path(&path))?;
                let fits = metadata.is_file() && metadata.len() <= limit;
                let bytes = fits.then(|| fs::read(&path)).transpose();
                bytes.map_err(CliError::path(&path))?
            }
            Self::Web(base, _) => download(file_url(base, name), limit).await.map_err(|error| {
                CliError::message(format!(
                    "failed to download {}: {}. Try again, or pass another URL or a directory to --release",
                    self.describe(name),
                    root_cause(&error.without_url())
                ))
            })?,
        };

        bytes.ok_or_else(|| {
            let file = self.describe(name);
            CliError::message(format!("{file} must be a file of at most {max_mib} MiB"))
        })
    }

    /// Returns the path or URL of a file, without credentials.
    fn describe(&self, name: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(name).display().to_string(),
            Self::Web(base, _) => base.origin().ascii_serialization() + file_url(base, name).path(),
        }
    }
}

fn file_url(base: &Url, name: &str) -> Url {
    let mut url = base.clone();
    url.set_path(&format!("{}/{name}", base.path().trim_end_matches('/')));
    url
}

/// Returns `None` if the file has more than `limit` bytes.
async fn download(url: Url, limit: u64) -> reqwest::Result<Option<Vec<u8>>> {
    // An error means that a provider is already installed.
    let _ = aws_lc_rs::default_provider().install_default();
    let client = shoal_http::client()
        // Only TLS authenticates the checksums, so a redirect must not lead to HTTP.
        .https_only(url.scheme() == "https")
        .connect_timeout(TIMEOUT)
        .read_timeout(TIMEOUT)
        .build()?;

    let mut response = client.get(url).send().await?.error_for_status()?;
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > limit {
            return Ok(None);
        }
    }
    Ok(Some(bytes))
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// Finds the checksum of `name` in the output of `sha256sum`.
fn checksum<'a>(sums: &'a str, name: &str) -> Option<&'a str> {
    sums.lines().find_map(|line| {
        let (sum, file) = line.split_once(' ')?;
        (file.strip_prefix([' ', '*'])? == name).then_some(sum)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_belongs_to_the_exact_name() {
        let sums = "aa  shoal.tar.gz\nbb  shoal\r\ncc *other\n<html>\n";
        assert_eq!(checksum(sums, "shoal"), Some("bb"));
        assert_eq!(checksum(sums, "other"), Some("cc"));
        assert_eq!(checksum(sums, "sho"), None);
    }

    #[test]
    fn messages_omit_the_credentials_of_a_url() {
        let release = Release::at("https://me:secret@mirror.test/v1/?token=secret").unwrap();
        assert_eq!(release.describe("file"), "https://mirror.test/v1/file");
    }

    #[test]
    fn plain_http_needs_the_digest_of_the_checksums() {
        let digest = "A".repeat(64);
        assert!(Release::at(&format!("http://mirror.test/v1#sha256={digest}")).is_ok());
        for end in [
            "",
            "#",
            "#sha256=",
            "#sha256=abc",
            &format!("#md5={digest}"),
        ] {
            assert!(
                Release::at(&format!("HTTP://mirror.test/v1{end}")).is_err(),
                "{end}"
            );
        }
    }

    #[test]
    fn only_directories_and_web_addresses_are_releases() {
        for location in ["", "ftp://mirror.test/", "https://"] {
            assert!(Release::at(location).is_err(), "{location}");
        }
    }
}
