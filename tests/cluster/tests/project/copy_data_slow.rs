//! The manual's recipes for copying a real database, and for rotating its password.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Connections, Host, Load, debian_tar,
    line::{contains_all, shoal},
    wait_for,
};

use super::previews::deploy;

/// As in the official images, the password is set only when the directory is empty.
const POSTGRES: &str = r#"
services:
  db:
    image: stores
    restart: always
    stop_signal: SIGINT
    environment: {PATH: "/usr/lib/postgresql/15/bin:/usr/bin:/bin", PGDATA: /var/lib/postgresql/data, POSTGRES_USER: app, POSTGRES_PASSWORD: "OWN"}
    volumes: ['data:/var/lib/postgresql/data']
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 300ms, retries: 400}
    deploy: {update_config: {monitor: 200ms}}
    command:
      - sh
      - -ec
      - |
        chown postgres $$PGDATA; chmod 700 $$PGDATA; install -d -o postgres /run/postgresql
        as="setpriv --reuid postgres --regid postgres --clear-groups"
        if [ ! -e $$PGDATA/PG_VERSION ]; then
          printenv POSTGRES_PASSWORD >/tmp/password
          $$as initdb -N -U app --pwfile /tmp/password --auth-host scram-sha-256 --auth-local trust
          echo 'host all all all scram-sha-256' >>$$PGDATA/pg_hba.conf
          echo 'create database app' | $$as postgres --single postgres
        fi
        exec $$as postgres -h '*'
WEB
volumes: {data: }
"#;

const MARIADB: &str = r#"
services:
  db:
    image: mariadb
    pull_policy: never
    restart: always
    environment: {MARIADB_ROOT_PASSWORD: "root OWN", MARIADB_USER: app, MARIADB_PASSWORD: "OWN"}
    volumes: ['data:/var/lib/mysql']
    healthcheck: {test: 'mariadb -h 127.0.0.1 -u app -p"$$MARIADB_PASSWORD" -e "select 1"', interval: 300ms, retries: 400}
    deploy: {update_config: {monitor: 200ms}}
    command:
      - sh
      - -ec
      - |
        if [ ! -e /var/lib/mysql/mysql ]; then
          mariadb-install-db --user=mysql --skip-test-db --force --auth-root-authentication-method=normal
          mariadbd --bootstrap --user=mysql <<SQL
        flush privileges;
        create database app;
        grant all on app.* to app identified by '$$MARIADB_PASSWORD';
        alter user root@localhost identified by '$$MARIADB_ROOT_PASSWORD';
        SQL
        fi
        exec mariadbd --user=mysql --skip-name-resolve --socket=/tmp/socket
volumes: {data: }
"#;

/// Opens a connection for each request, so that a refused login fails at once.
const WEB: &str = r#"
  web:
    image: stores
    restart: always
    stop_grace_period: 0s
    depends_on: {db: {condition: service_healthy}}
    environment: [DB_USER, DB_PASSWORD]
    x-routes: ['http://shop.test:8000']
    deploy: {replicas: 2, update_config: {monitor: 200ms}}
    command:
      - python3
      - -c
      - |
        import http.server, os, psycopg2
        class Page(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                db = psycopg2.connect(host="db", dbname="app", user=os.environ["DB_USER"], password=os.environ["DB_PASSWORD"])
                db.cursor().execute("select 1")
                db.close()
                self.send_response(200)
                self.send_header("Content-Length", "7")
                self.end_headers()
                self.wfile.write(b"task: 1")
        http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
"#;

const CUSTOMERS: &str = "create table customers (id int, email text); insert into customers values (1, 'alice@example.com')";

/// Returns the first block of code after `heading` in the manual's `page`.
fn example(page: &str, heading: &str) -> String {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(path).unwrap();
    let block = text
        .split_once(heading)
        .unwrap()
        .1
        .split("```")
        .nth(1)
        .unwrap();
    block.split_once('\n').unwrap().1.to_owned()
}

fn server() -> Host {
    let host = Host::local();
    shoal(
        &host,
        &format!("import {} stores", debian_tar("stores").unwrap().display()),
    );
    host
}

fn query(host: &Host, stack: &str, client: &str, sql: &str) -> String {
    let script = format!("{client} \"$0\"");
    host.shoal(&[
        "project", "-p", stack, "exec", "-T", "db", "sh", "-c", &script, sql,
    ])
}

/// Deploys `text` as production and staging, and copies the data with the example under `heading`.
fn copy_with_example(host: &Host, text: &str, heading: &str, client: &str) {
    let rule = example("environments.md", heading);
    for stack in ["shop", "shop-staging"] {
        shoal(
            host,
            &deploy(
                host,
                stack,
                &(text.replace("OWN", &format!("{stack} secret")) + &rule),
            ),
        );
    }
    query(host, "shop", client, CUSTOMERS);

    shoal(host, "project copy-data shop shop-staging --yes");
    let emails = |stack| query(host, stack, client, "select email from customers");
    assert_eq!(emails("shop-staging"), "customer-1@example.invalid\n");
    assert_eq!(emails("shop"), "alice@example.com\n");
}

#[test]
fn the_example_for_postgresql_resets_the_password_and_scrubs() {
    let client = r#"PGPASSWORD="$POSTGRES_PASSWORD" psql -h 127.0.0.1 -U app -Atc"#;
    copy_with_example(
        &server(),
        &POSTGRES.replace("WEB", ""),
        "### PostgreSQL",
        client,
    );
}

#[test]
fn the_example_for_mariadb_resets_the_passwords_and_scrubs() {
    let host = &server();
    fs::create_dir(host.path("image")).unwrap();
    let dockerfile =
        "FROM stores\nRUN useradd mysql && install -d -o mysql /var/lib/mysql /run/mysqld";
    fs::write(host.path("image/Dockerfile"), dockerfile).unwrap();
    shoal(host, &format!("build -q -t mariadb {}", host.path("image")));

    let client = r#"mariadb -h 127.0.0.1 -u app -p"$MARIADB_PASSWORD" app -Ne"#;
    copy_with_example(host, MARIADB, "### MariaDB", client);
    let root = r#"mariadb -S /tmp/socket -u root -p"$MARIADB_ROOT_PASSWORD" -Ne"#;
    assert_eq!(query(host, "shop-staging", root, "select 1"), "1\n");
}

#[test]
fn the_recipe_for_a_new_password_fails_no_request() {
    let host = &mut server();
    shoal(
        host,
        "project -p shop env set DB_USER=app DB_PASSWORD=original",
    );
    let text = POSTGRES.replace("OWN", "original").replace("WEB", WEB);
    shoal(host, &(deploy(host, "shop", &text) + " --no-check"));
    let database = host.wait_running("shop_db", 1);

    let address = (Ipv4Addr::LOCALHOST, 80).into();
    let load = Load::routed(
        host.network(),
        address,
        "shop.test",
        "GET /",
        Connections::New,
    );
    wait_for("requests", || load.answered(), |count| *count > 10);
    let recipe = example("variables.md", "## Rotate a database's password");
    let directory = host.path("project-shop");
    let variables = [("COMPOSE_PROJECT_NAME", "shop")];
    host.operate(&format!("cd {directory}\n{recipe}"), &variables);
    let answered = load.answered();
    wait_for(
        "later requests",
        || load.answered(),
        |count| *count > answered + 10,
    );

    assert_eq!(load.finish().failures, Vec::<String>::new());
    assert_eq!(host.wait_running("shop_db", 1), database);
    contains_all(
        &shoal(host, "project -p shop exec -T web env"),
        &["DB_USER=app_2"],
    );
    let old = "PGPASSWORD=original psql -h 127.0.0.1 -U app -c 'select 1' 2>&1; true";
    contains_all(
        &query(host, "shop", old, ""),
        &["password authentication failed"],
    );
}
