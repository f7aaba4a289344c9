//! The routes to a registry: redirects, mirrors, proxies and certificates.

use std::{process::Command, sync::Arc};

use serde_json::json;
use shoal_image::{Image, ProgressSink, Proxies, RegistryAuth};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    common::{
        TestStore, chain,
        registry::{Answer, Asked, RealRegistry, Scripted, enter_own_network},
    },
    registry::{canned, layer},
};

/// The credentials `me:pw`, encoded for basic authentication.
const LOGIN: &str = "Basic bWU6cHc=";

async fn pull(t: &TestStore, name: &str) -> Result<Arc<Image>, String> {
    let auth = Some(RegistryAuth::basic("me", "pw"));
    let pulled = t.store.pull(name, auth, ProgressSink::none()).await;
    pulled.map_err(|error| chain(&error))
}

fn authorization(asked: &Asked) -> &str {
    asked
        .headers
        .get("authorization")
        .map_or("", String::as_str)
}

fn saw_login(server: &Scripted) -> bool {
    server
        .asked()
        .iter()
        .any(|asked| authorization(asked) == LOGIN)
}

#[tokio::test]
async fn a_redirected_pull_accesses_the_second_registry_anonymously() {
    let images = canned(&layer("x", 1000));
    let target = Scripted::start(move |asked, address| {
        if asked.target == "/token?scope=repository%3Aapp%3Apull" {
            return Answer::new(200, r#"{"Token":"t"}"#);
        }
        if authorization(asked) == "Bearer t" {
            return images.answer(&asked.target);
        }
        let realm = format!(r#"Bearer realm="http://{address}/token",scope="repository:app:pull""#);
        Answer::new(401, "").with("www-authenticate", &realm)
    })
    .await;
    let host = target.host.clone();
    let front = Scripted::start(move |asked, _| {
        let path = asked.target.replace("/alias/", "/app/");
        Answer::new(307, "").with("location", &format!("http://{host}{path}"))
    })
    .await;
    let t = TestStore::new().await;
    pull(&t, &format!("{}/alias:1", front.host)).await.unwrap();
    assert!(!saw_login(&target));
    assert!(
        front
            .asked()
            .iter()
            .all(|asked| authorization(asked).is_empty())
    );
}

#[tokio::test]
async fn a_pull_skips_mirrors_that_cannot_serve_the_whole_image() {
    // Keep Docker Hub unreachable, in case every mirror fails.
    enter_own_network();
    let images = Arc::new(canned(&layer("x", 1000)));
    let path = |asked: &Asked| asked.target.replace("/hub/v2/library/", "/v2/");
    let challenge = || Answer::new(401, "").with("www-authenticate", "Basic realm=x");
    let public = Scripted::start(move |asked, _| match asked.target.as_str() {
        "/hub/v2/" => Answer::new(200, ""),
        _ => challenge(),
    })
    .await;
    let partial = Arc::clone(&images);
    let partial = Scripted::start(move |asked, _| {
        if asked.target.ends_with(partial.blob.as_str()) {
            return Answer::new(404, "");
        }
        partial.answer(&path(asked))
    })
    .await;
    let private = Scripted::start(move |asked, _| match authorization(asked) {
        LOGIN => images.answer(&path(asked)),
        _ => challenge(),
    })
    .await;

    let mirrors = [&public, &partial, &private].map(|mirror| format!("http://{}/hub", mirror.host));
    let t = TestStore::with(|config| config.registry.mirrors = mirrors.to_vec()).await;
    pull(&t, "app:1").await.unwrap();
    assert!(
        partial
            .asked()
            .iter()
            .any(|asked| asked.target.contains("/blobs/"))
    );
    assert!(!saw_login(&public) && !saw_login(&partial));

    let t = TestStore::new().await;
    let mut settings = crate::common::config(t.dir.path()).registry;
    settings.mirrors = vec![format!("http://me:p%77@{}/hub/", private.host)];
    t.store.set_registries(settings).unwrap();
    t.store
        .pull("app:1", None, ProgressSink::none())
        .await
        .unwrap();
}

/// A SOCKS5 proxy that connects every request for `registry.test` to `target`.
async fn socks_proxy(target: String) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let target = target.clone();
            tokio::spawn(async move {
                client.read_exact(&mut [0; 3]).await?;
                client.write_all(&[5, 0]).await?;
                let mut request = [0; 20];
                client.read_exact(&mut request).await?;
                assert_eq!(&request[5..18], b"registry.test");
                // The registry does not speak TLS.
                if request[18..] == 443_u16.to_be_bytes() {
                    return Ok((0, 0));
                }
                client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
                let mut server = tokio::net::TcpStream::connect(target).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    format!("socks5://{address}")
}

#[tokio::test]
async fn image_pulls_go_through_the_configured_proxy() {
    enter_own_network();
    let images = canned(&layer("x", 1000));
    let server = Scripted::start(move |asked, _| {
        images.answer(asked.target.trim_start_matches("http://registry.test"))
    })
    .await;
    let through = async |proxy: String| {
        let t = TestStore::with(|config| {
            config.registry.insecure = vec!["registry.test".to_owned()];
            config.registry.proxies = Proxies {
                http: proxy.clone(),
                https: proxy,
                no_proxy: String::new(),
            };
        });
        pull(&t.await, "registry.test/app:1").await
    };
    through(socks_proxy(server.host.clone()).await)
        .await
        .unwrap();
    through(format!("me:pw@{}", server.host)).await.unwrap();
    assert_eq!(
        server.asked().pop().unwrap().headers["proxy-authorization"],
        LOGIN
    );
    let error = through("http://me:pw@127.0.0.1:9".to_owned())
        .await
        .unwrap_err();
    assert!(
        error.contains("the proxy http://xxxxx:xxxxx@127.0.0.1:9: "),
        "{error}"
    );
    assert!(
        error.contains("https://registry.test/") && error.contains("http://registry.test/"),
        "{error}"
    );
}

#[tokio::test]
async fn a_self_signed_registry_requires_explicit_configuration() {
    let address = enter_own_network();
    let dir = tempfile::tempdir().unwrap();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=registry";
    for words in [
        format!("req -x509 {key} -keyout own.key -out own.crt -addext subjectAltName=IP:{address}"),
        format!("req {key} -keyout v1.key -out v1.csr"),
        "x509 -req -in v1.csr -signkey v1.key -out v1.crt".to_owned(),
    ] {
        let mut openssl = Command::new("openssl");
        let output = openssl
            .args(words.split(' '))
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let start = async |name: &str| {
        let file = |extension| dir.path().join(name).with_extension(extension);
        let tls = json!({"certificate": file("crt"), "key": file("key")});
        RealRegistry::start_at(address, false, Some(tls), tempfile::tempdir().unwrap()).await
    };
    let (self_signed, version_1) = (start("own").await, start("v1").await);
    let t = TestStore::with(|config| {
        config.registry.certs_dir = Some(dir.path().to_owned());
        config.registry.insecure = vec![version_1.host.clone()];
    })
    .await;
    let expect = async |registry: &RealRegistry, text: &str| {
        let error = pull(&t, &format!("{}/none:1", registry.host))
            .await
            .unwrap_err();
        assert!(error.contains(text), "{error}");
    };
    expect(&version_1, "manifest unknown").await;
    expect(&self_signed, "signed by unknown authority").await;
    let folder = dir.path().join(&self_signed.host);
    std::fs::create_dir(&folder).unwrap();
    std::fs::copy(dir.path().join("own.crt"), folder.join("ca.crt")).unwrap();
    expect(&self_signed, "manifest unknown").await;
}
