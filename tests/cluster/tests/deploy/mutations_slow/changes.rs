//! Five projects, and the mechanical changes to them. A service's `image` is a list of Dockerfile
//! instructions here, so that the same rules change an image's settings.

use serde_json::{Value, json};

pub(super) struct Change {
    pub(super) title: String,
    pub(super) before: Value,
    pub(super) after: Value,
}

fn projects() -> Vec<(&'static str, Value)> {
    let web = |variables: &[&str]| {
        json!({
            "image": ["ENV BIND=0.0.0.0", "WORKDIR /srv"],
            "command": ["python3", "/app.py"],
            "environment": ([variables, &["UPLOAD_DIR=/uploads", "TITLE=shop"]].concat()),
            "volumes": ["uploads:/uploads"],
            "ports": ["PUBLISHED:8000"],
        })
    };
    let with_server = |store: &str, image: &[&str], command: &[&str], target: &str| {
        let mut web = web(&[store, "DB_HOST=db", "DB_PASSWORD=first-password"]);
        web["depends_on"] = json!(["db"]);
        let command = [&["sh", "/start.sh"], command].concat();
        let volumes = [format!("data:{target}")];
        json!({"web": web, "db": {"image": image, "command": command, "environment": ["PASSWORD=first-password"], "volumes": volumes}})
    };

    let mut postgres = with_server(
        "STORE=postgres",
        &["ENV PGDATA=/rows", "VOLUME /rows", "STOPSIGNAL SIGINT"],
        &["postgres", "--port=5432"],
        "/rows",
    );
    postgres["web"]["ports"] = json!([]);
    postgres["web"]["x-routes"] = json!(["http://PROJECT.test:8000,auth=users"]);

    let mut sqlite = web(&["STORE=sqlite", "DB_FILE=/state/app.db"]);
    sqlite["volumes"] = json!(["uploads:/uploads", "data:/state"]);

    let mut slow = web(&["STORE=sqlite", "DELAY=15"]);
    slow["image"] = json!(["ENV BIND=0.0.0.0", "WORKDIR /state", "VOLUME /state"]);

    vec![
        ("postgres", postgres),
        ("slow", json!({"web": slow})),
        (
            "mariadb",
            with_server(
                "STORE=mariadb",
                &["ENV TABLES=/tables", "VOLUME /tables"],
                &["mariadbd", "--port=3306"],
                "/tables",
            ),
        ),
        (
            "redis",
            with_server(
                "STORE=redis",
                &["WORKDIR /keys", "VOLUME /keys"],
                &["redis-server", "--port 6379", "--appendonly yes"],
                "/keys",
            ),
        ),
        ("sqlite", json!({"web": sqlite})),
    ]
}

/// Returns the replacements of one entry of a list. `None` drops it.
fn variants(key: &str, text: &str) -> Vec<Option<String>> {
    let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
    let altered = match text[stem.len()..].parse::<u16>() {
        Ok(number) => format!("{stem}{}", number + 1),
        Err(_) => format!("{text}2"),
    };

    let others = match key {
        // A change of the program itself only shows that a crash is noticed.
        "command" if !text.starts_with('-') => return Vec::new(),
        "depends_on" => Vec::new(),
        "image" if text.starts_with("STOPSIGNAL") => Vec::new(),
        "x-routes" => vec![
            text.split(',').next().unwrap().to_owned(),
            text.replace("8000", "8001"),
        ],
        "volumes" => vec![
            altered,
            format!("{text}:ro"),
            format!("other:{}", text.split_once(':').unwrap().1),
        ],
        _ if text.contains('/') => vec![altered, format!("{text}/sub")],
        _ => vec![altered],
    };
    others.into_iter().map(Some).chain([None]).collect()
}

pub(super) fn all() -> Vec<Change> {
    let additions = json!({"user": "1000", "read_only": true, "init": true, "working_dir": "/opt", "cap_drop": ["ALL"], "scale": 2});

    let mut changes = Vec::new();
    for (project, before) in projects() {
        for (name, service) in before.as_object().unwrap() {
            let mut add = |key: &str, what: String, value: Value| {
                let mut after = before.clone();
                after[name][key] = value;
                changes.push(Change {
                    title: format!("{project} {name} {key}: {what}"),
                    before: before.clone(),
                    after,
                });
            };

            for (key, list) in service.as_object().unwrap() {
                let list = list.as_array().unwrap();
                for (index, entry) in list.iter().enumerate() {
                    for variant in variants(key, entry.as_str().unwrap()) {
                        let mut edited = list.clone();
                        edited.splice(index..=index, variant.clone().map(Value::from));
                        add(key, format!("{entry} -> {}", json!(variant)), edited.into());
                    }
                }
            }
            for (key, value) in additions.as_object().unwrap() {
                add(key, value.to_string(), value.clone());
            }
        }
    }
    changes
}
