//! Downloads files over HTTP, for `ADD` and for remote build contexts.

use std::{
    fs::File,
    io::{self, Seek as _},
    net::{IpAddr, SocketAddr},
};

use futures_util::StreamExt as _;
use percent_encoding::percent_decode_str;
use reqwest::{StatusCode, Url, header::LAST_MODIFIED};
use tokio::io::AsyncWriteExt as _;

use crate::{
    digest::{Digest, Hasher},
    registry::RegistryConfigError,
    store::ImageStore,
};

#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("invalid URL: {0}")]
    Url(String),
    #[error("the server returned {0}")]
    Refused(StatusCode),
    #[error("{0} is a metadata service: to use it, give the build the label shoal.metadata=allow")]
    Metadata(IpAddr),
    #[error(transparent)]
    Client(#[from] RegistryConfigError),
    #[error("failed to download the file")]
    Request(#[from] reqwest::Error),
    #[error("failed to connect through the proxy {proxy}")]
    Proxy {
        proxy: String,
        source: reqwest::Error,
    },
    #[error("failed to store the download")]
    Io(#[from] io::Error),
}

/// A downloaded file.
#[derive(Debug)]
pub struct Download {
    /// The downloaded data. The file position is at the start.
    pub content: File,
    pub digest: Digest,
    /// The last segment of the URL's path, which may be empty.
    pub name: String,
    /// The modification time in seconds since the epoch, if the server reports it.
    pub modified: Option<i64>,
}

impl ImageStore {
    /// Downloads a file, following redirects and using the registry proxy settings.
    /// Nothing is read from a server at one of the `refused` addresses.
    pub async fn download(&self, url: &str, refused: &[IpAddr]) -> Result<Download, DownloadError> {
        let url = Url::parse(url).map_err(|error| DownloadError::Url(error.to_string()))?;
        check_server(&url, None, refused)?;
        let client = self.inner.registry.download_client()?;
        let proxies = self.inner.registry.proxies();
        let response = client.get(url.clone()).send().await.map_err(|source| {
            match proxies.shown_for(source.url().unwrap_or(&url)) {
                Some(proxy) if source.is_connect() => DownloadError::Proxy { proxy, source },
                _ => DownloadError::Request(source),
            }
        })?;
        check_server(response.url(), response.remote_addr(), refused)?;
        if !response.status().is_success() {
            return Err(DownloadError::Refused(response.status()));
        }
        let modified = response.headers().get(LAST_MODIFIED);
        let modified = modified.and_then(|value| value.to_str().ok());
        let modified = modified.and_then(|text| jiff::fmt::rfc2822::parse(text).ok());
        let mut content = tokio::fs::File::from_std(self.spool()?);
        let (mut body, mut hash) = (response.bytes_stream(), Hasher::default());
        while let Some(piece) = body.next().await {
            let piece = piece?;
            hash.update(&piece);
            content.write_all(&piece).await?;
        }
        content.flush().await?;
        let mut content = content.into_std().await;
        content.rewind()?;
        let last = url.path().rsplit('/').next().unwrap_or_default();
        Ok(Download {
            content,
            digest: hash.finish(),
            name: decoded(last),
            modified: modified.map(|time| time.timestamp().as_second()),
        })
    }
}

/// `peer` is the other end of the connection, which differs from the URL's host behind a proxy.
fn check_server(
    url: &Url,
    peer: Option<SocketAddr>,
    refused: &[IpAddr],
) -> Result<(), DownloadError> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let mut addresses = host.parse().into_iter().chain(peer.map(|peer| peer.ip()));
    match addresses.find(|own: &IpAddr| refused.contains(&own.to_canonical())) {
        Some(address) => Err(DownloadError::Metadata(address)),
        None => Ok(()),
    }
}

/// Decodes one segment of a URL's path into a file name.
fn decoded(text: &str) -> String {
    percent_decode_str(text)
        .decode_utf8_lossy()
        .replace(['/', '\0'], "_")
}

#[cfg(test)]
mod tests {
    use super::decoded;

    #[test]
    fn the_file_name_in_a_download_url_is_percent_decoded() {
        assert_eq!(decoded("a%20b%c3%A4.tar"), "a bä.tar");
        assert_eq!(decoded("100%"), "100%");
        assert_eq!(decoded("..%2f..%2Fetc"), ".._.._etc");
    }
}
