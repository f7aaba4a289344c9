//! Lists the keys of a repository on a REST or S3 server, and stores its first files.

use std::{io, time::Duration};

use reqwest::{
    Certificate, Client, Method, RequestBuilder, Response, StatusCode, header::ACCEPT, redirect,
};
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle, actions::ListObjectsV2};
use shoal_types::wire::backup::{Location, Repository, Target};

/// The lifetime of a signed request, which allows for a wrong clock.
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);
const MAX_LIST_BYTES: usize = 1 << 20;
const REST_VERSION: &str = "application/vnd.x.restic.rest.v2";

#[derive(serde::Deserialize)]
struct ListedFile {
    name: String,
}

pub(super) struct Server<'a> {
    client: Client,
    target: &'a Target,
    /// For S3, the bucket. `prefix` is then the start of its objects' keys, and otherwise a URL.
    bucket: Option<Bucket>,
    prefix: String,
}

impl<'a> Server<'a> {
    pub(super) fn new(repository: &'a Repository) -> io::Result<Self> {
        let target = &repository.target;
        let mut client = shoal_http::client().redirect(redirect::Policy::none());
        if !target.ca_certificate.is_empty() {
            let roots = Certificate::from_pem_bundle(target.ca_certificate.as_bytes());
            client = client.tls_certs_only(roots.map_err(failed)?);
        }

        let (_, address) = target.address.split_once(':').unwrap_or_default();
        let url = format!("{}/{}/", address.trim_end_matches('/'), repository.path);
        let (bucket, prefix) = match target.location() {
            Ok(Location::S3) => {
                let (bucket, prefix) = split_bucket(&url, &target.region)?;
                (Some(bucket), prefix)
            }
            _ => (None, url),
        };
        Ok(Self {
            client: client.build().map_err(failed)?,
            target,
            bucket,
            prefix,
        })
    }

    pub(super) async fn keys(&self) -> io::Result<Vec<String>> {
        let Some(bucket) = &self.bucket else {
            let list = self.rest(Method::GET, "keys/").header(ACCEPT, REST_VERSION);
            let response = list.send().await.map_err(failed)?;
            if response.status() == StatusCode::NOT_FOUND {
                return Ok(Vec::new());
            }
            let files: Option<Vec<ListedFile>> = serde_json::from_str(&text(response).await?)?;
            return Ok(files.into_iter().flatten().map(|file| file.name).collect());
        };

        let (credentials, prefix) = (self.credentials(), format!("{}keys/", self.prefix));
        let mut list = bucket.list_objects_v2(Some(&credentials));
        list.with_prefix(&prefix);
        let response = self.client.get(list.sign(SIGNATURE_LIFETIME)).send().await;
        let listed = ListObjectsV2::parse_response(&text(response.map_err(failed)?).await?);
        let objects = listed.map_err(io::Error::other)?.contents.into_iter();
        Ok(objects
            .map(|object| object.key.replacen(&prefix, "", 1))
            .collect())
    }

    pub(super) async fn create_directories(&self) -> io::Result<()> {
        if self.bucket.is_some() {
            return Ok(());
        }
        send(self.rest(Method::POST, "?create=true")).await
    }

    pub(super) async fn store(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let request = match &self.bucket {
            None => self.rest(Method::POST, name),
            Some(bucket) => {
                let (credentials, key) = (self.credentials(), format!("{}{name}", self.prefix));
                let put = bucket.put_object(Some(&credentials), &key);
                self.client.put(put.sign(SIGNATURE_LIFETIME))
            }
        };
        send(request.body(content.to_vec())).await
    }

    fn rest(&self, method: Method, name: &str) -> RequestBuilder {
        let request = self
            .client
            .request(method, format!("{}{name}", self.prefix));
        match self.target.user.as_str() {
            "" => request,
            user => request.basic_auth(user, Some(&self.target.secret.0)),
        }
    }

    fn credentials(&self) -> Credentials {
        Credentials::new(&self.target.user, &self.target.secret.0)
    }
}

/// Splits `[SCHEME://]HOST/BUCKET/PREFIX` into the bucket and the prefix.
fn split_bucket(url: &str, region: &str) -> io::Result<(Bucket, String)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
    let (host, path) = rest.split_once('/').unwrap_or_default();
    let (name, prefix) = path.split_once('/').unwrap_or_default();

    // Most providers name the region in their host, as in `s3.eu-central-1.amazonaws.com`.
    let named = host
        .strip_prefix("s3.")
        .and_then(|own| own.split('.').next());
    let region = [Some(region), named.filter(|label| label.contains('-'))];
    let region = region.into_iter().flatten().find(|own| !own.is_empty());

    let endpoint = format!("{scheme}://{host}").parse();
    let region = region.unwrap_or("us-east-1").to_owned();
    let bucket = Bucket::new(
        endpoint.map_err(io::Error::other)?,
        UrlStyle::Path,
        name.to_owned(),
        region,
    );
    // restic cleans the prefix in the same way.
    let parts = prefix.split('/').filter(|part| !part.is_empty());
    let prefix = parts.flat_map(|part| [part, "/"]).collect();
    Ok((bucket.map_err(io::Error::other)?, prefix))
}

async fn send(request: RequestBuilder) -> io::Result<()> {
    check(&request.send().await.map_err(failed)?)
}

fn check(response: &Response) -> io::Result<()> {
    match response.status() {
        status if status.is_success() => Ok(()),
        status => Err(io::Error::other(format!("the server answered {status}"))),
    }
}

async fn text(mut response: Response) -> io::Result<String> {
    check(&response)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_LIST_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
    }
    String::from_utf8(body).map_err(io::Error::other)
}

/// A signed URL is a credential, so no error may have it.
fn failed(error: reqwest::Error) -> io::Error {
    io::Error::other(error.without_url())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_the_bucket_and_may_name_its_region() {
        for (url, region, expected) in [
            (
                "http://store:9000/shop/a//b/",
                "",
                "http://store:9000/shop/ us-east-1 a/b/",
            ),
            (
                "s3.eu-west-2.example.com/shop/a/",
                "",
                "https://s3.eu-west-2.example.com/shop/ eu-west-2 a/",
            ),
            (
                "s3.example.com/shop/a/",
                "fsn1",
                "https://s3.example.com/shop/ fsn1 a/",
            ),
        ] {
            let (bucket, prefix) = split_bucket(url, region).unwrap();
            assert_eq!(
                format!("{} {} {prefix}", bucket.base_url(), bucket.region()),
                expected
            );
        }
    }
}
