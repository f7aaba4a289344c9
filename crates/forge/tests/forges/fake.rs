//! A server with what all forges have in common: tokens, pages and ETags.

use std::{
    collections::BTreeMap,
    fs::File,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io::Write,
    path::Path,
    sync::Arc,
};

use axum::{
    Router,
    body::Bytes,
    extract::{Query, State},
    http::{HeaderMap, Method, Uri},
    response::Response,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_forge::Forge;
use shoal_types::forge::ForgeKind;
use tokio::{net::TcpListener, task::JoinSet};

pub(crate) const TOKEN: &str = "secret-token";

pub(crate) struct Fake {
    pub(crate) url: String,
    pub(crate) forge: Forge,
    pub(crate) content: Arc<Mutex<Content>>,
    _server: JoinSet<()>,
}

#[derive(Default)]
pub(crate) struct Content {
    kind: &'static str,
    root: &'static str,
    answers: BTreeMap<String, Answer>,
    pub(crate) log: Vec<Exchange>,
    /// The address that links to further pages start with.
    pub(crate) link_origin: String,
    /// Overrides the size that the client asks for.
    pub(crate) page_size: Option<usize>,
    /// The answers depart from the forge's description on purpose.
    pub(crate) is_irregular: bool,
}

#[derive(Clone)]
struct Answer {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Value,
}

pub(crate) struct Exchange {
    pub(crate) path: String,
    pub(crate) status: u16,
    pub(crate) has_token: bool,
    /// `Null` for a GET.
    pub(crate) body: Value,
}

impl Fake {
    pub(crate) async fn start(kind: ForgeKind) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let content = Arc::new(Mutex::new(Content {
            kind: kind.into(),
            root: match kind {
                ForgeKind::GitHub => "/api/v3/",
                ForgeKind::GitLab => "/api/v4/",
                ForgeKind::Gitea => "/api/v1/",
            },
            link_origin: url.clone(),
            ..Content::default()
        }));
        let router = Router::new().fallback(serve).with_state(content.clone());
        let mut server = JoinSet::new();
        server.spawn(async { axum::serve(listener, router).await.unwrap() });
        Self {
            forge: Forge::new(kind, &url, TOKEN).unwrap(),
            url,
            content,
            _server: server,
        }
    }

    /// Serves `body` at `path`, below the API's root. A list in it is split into pages.
    pub(crate) fn put(&self, path: &str, body: Value) {
        self.answer(path, 200, &[], body);
    }

    pub(crate) fn fail(&self, path: &str, status: u16, message: &str) {
        self.answer(path, status, &[], json!({"message": message}));
    }

    pub(crate) fn answer(
        &self,
        path: &str,
        status: u16,
        headers: &[(&'static str, &str)],
        body: Value,
    ) {
        let answer = Answer {
            status,
            headers: headers.iter().map(|&(n, v)| (n, v.to_owned())).collect(),
            body,
        };
        self.content.lock().answers.insert(path.to_owned(), answer);
    }

    pub(crate) fn count(&self, matches: impl Fn(&Exchange) -> bool) -> usize {
        let content = self.content.lock();
        content.log.iter().filter(|entry| matches(entry)).count()
    }

    pub(crate) fn last_body(&self) -> Value {
        self.content.lock().log.last().unwrap().body.clone()
    }
}

async fn serve(
    State(content): State<Arc<Mutex<Content>>>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response<String> {
    let mut content = content.lock();
    let header = |name| headers.get(name).map(|value| value.to_str().unwrap());
    let path = uri.path().strip_prefix(content.root).unwrap_or_default();
    let mut answer = content
        .answers
        .get(path)
        .cloned()
        .unwrap_or_else(|| Answer {
            status: 404,
            headers: Vec::new(),
            body: json!({"message": "Not Found"}),
        });

    if method == Method::GET && answer.status == 200 {
        let number = |name: &str| query.get(name).map(|text| text.parse::<usize>().unwrap());
        let size = number("per_page").or_else(|| number("limit"));
        let size = content.page_size.or(size).unwrap_or(30);
        let page = number("page").unwrap_or(1);
        if keep_page(&mut answer.body, page, size) {
            let next = format!("{}{}?page={}", content.link_origin, uri.path(), page + 1);
            let link = format!("<{next}>; rel=\"next\"");
            answer.headers.push(("link", link));
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&answer.body);
        let etag = format!("W/\"{hash}\"");
        if header("if-none-match") == Some(&etag) {
            answer.status = 304;
            answer.headers.clear();
        }
        answer.headers.push(("etag", etag));
    }

    let body = serde_json::from_slice(&body).unwrap_or_default();
    if let Some(directory) = std::env::var_os("SHOAL_TEST_EXCHANGES")
        && !content.is_irregular
        && answer.status != 304
    {
        let line = json!({
            "method": method.as_str(), "path": path, "query": query, "request": body,
            "status": answer.status, "response": answer.body,
        });
        let path = Path::new(&directory).join(content.kind);
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        file.write_all(format!("{line}\n").as_bytes()).unwrap();
    }
    content.log.push(Exchange {
        path: path.to_owned(),
        status: answer.status,
        has_token: header("authorization") == Some(&format!("Bearer {TOKEN}")),
        body,
    });

    let mut response = Response::builder().status(answer.status);
    for (name, value) in answer.headers {
        response = response.header(name, value);
    }
    let body = match answer.body {
        _ if answer.status == 304 => String::new(),
        Value::String(text) => text,
        body => body.to_string(),
    };
    response.body(body).unwrap()
}

/// Cuts the list in `body` down to one page, and returns whether another follows.
fn keep_page(body: &mut Value, page: usize, size: usize) -> bool {
    let list = match body {
        Value::Object(fields) if fields.contains_key("total_count") => {
            fields.values_mut().find_map(Value::as_array_mut)
        }
        body => body.as_array_mut(),
    };
    list.is_some_and(|list| {
        let has_next = list.len() > page * size;
        list.truncate(page * size);
        list.drain(..list.len().min((page - 1) * size));
        has_next
    })
}
