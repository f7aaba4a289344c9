//! A ledger of the writes that PostgreSQL and SQLite have acknowledged.
//!
//! Unlike [`Inserts`](crate::Inserts), it permits the loss of the newest rows and measures it,
//! because a restore or a failover goes back in time. Any other difference fails the test.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};

use crate::{DEADLINE, Host, Network, debian_tar, line, load::netns, postgres, wait_up_to};

/// Inserts the rows 1, 2, 3… into both databases of the service `db` until it is dropped.
#[derive(Debug)]
pub struct Ledger([Arc<Writer>; 2]);

/// The acknowledged rows that a database has lost.
#[derive(Debug, Clone, Copy, Default)]
pub struct Loss {
    pub rows: usize,
    /// When the oldest of them was acknowledged.
    pub since: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
enum Database {
    Postgres,
    Sqlite,
}

#[derive(Debug)]
struct Writer {
    database: Database,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The branch and the time of each row that the database should have.
    rows: Vec<(usize, Instant)>,
    /// The number of losses. Rows store it, so an abandoned row differs from its replacement.
    branch: usize,
    /// The number of acknowledgements, including those of lost rows.
    acknowledged: usize,
    loss: Loss,
    corruption: Option<String>,
}

impl Ledger {
    /// Imports the image `ledger:1`. Call it before the hosts join a swarm.
    pub fn import_image(hosts: &[Host]) {
        let tar = debian_tar("postgres").expect("find the image");
        let path = "ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin";
        for host in hosts {
            host.shoal(&[
                "import",
                "--change",
                path,
                &tar.to_string_lossy(),
                "ledger:1",
            ]);
        }
    }

    /// Creates the service `db` with the volume `db-data`, which gets these `KEY=VALUE` labels.
    #[track_caller]
    pub fn create_service(host: &Host, labels: &[&str]) {
        let mount = [&["source=db-data,target=/data"], labels]
            .concat()
            .join(",volume-label=");
        let mut words: Vec<&str> = "service create --detach --no-resolve-image --name db \
            --publish 5432:5432 --publish 7000:7000 --volume-policy follow \
            --restart-delay 200ms --update-monitor 200ms --mount"
            .split_whitespace()
            .collect();
        words.extend([&mount, "ledger:1", "sh", "-c", include_str!("ledger.sh")]);
        host.shoal(&words);
    }

    /// Connects from `network`, and tries the next of `nodes` after each failure.
    pub fn start(network: &Network, nodes: &[Ipv4Addr]) -> Self {
        Self([Database::Postgres, Database::Sqlite].map(|database| {
            let state = Mutex::default();
            let writer = Arc::new(Writer { database, state });
            let (weak, namespace, nodes) =
                (Arc::downgrade(&writer), netns(network), nodes.to_vec());

            thread::spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("enter the network");
                let (mut connection, mut failures) = (None, 0);
                while let Some(writer) = weak.upgrade() {
                    connection = writer
                        .insert(connection.take(), nodes[failures % nodes.len()])
                        .ok();
                    failures += usize::from(connection.is_none());
                    let pause = if connection.is_some() { 50 } else { 200 };
                    thread::sleep(Duration::from_millis(pause));
                }
            });
            writer
        }))
    }

    /// Waits for more rows, and returns the loss since the last call. Fails the test if a
    /// database has ever had anything but a gapless prefix of the acknowledged rows.
    #[track_caller]
    pub fn wait_for_progress(&self, after: &str) -> Loss {
        let mut loss = Loss::default();
        for writer in &self.0 {
            let wanted = writer.state().acknowledged + 10;
            let what = format!("{wanted} rows in {:?} after {after}", writer.database);
            let look = || writer.state().acknowledged;
            wait_up_to(2 * DEADLINE, &what, look, |rows| *rows >= wanted);

            let corruption = writer.state().corruption.take();
            assert_eq!(corruption, None, "{:?} after {after}", writer.database);
            loss.extend(std::mem::take(&mut writer.state().loss));
        }
        loss
    }

    /// Like [`Self::wait_for_progress`], and also runs each database's integrity check.
    #[track_caller]
    pub fn check(&self, manager: &Host, after: &str) -> Loss {
        let loss = self.wait_for_progress(after);

        let exec = || line::try_shoal(manager, "exec db.1 pg_isready");
        wait_up_to(DEADLINE, "the task", exec, |output| output.status.success());
        line::shoal(
            manager,
            "exec db.1 pg_amcheck -U postgres --install-missing --heapallindexed postgres",
        );
        let sql = "pragma integrity_check";
        let result = manager.shoal(&[
            "exec",
            "db.1",
            "sqlite3",
            "/data/sqlite",
            ".timeout 9000",
            sql,
        ]);
        assert_eq!(result, "ok\n", "after {after}");
        loss
    }
}

impl Loss {
    fn extend(&mut self, other: Self) {
        self.rows += other.rows;
        self.since = self.since.into_iter().chain(other.since).min();
    }
}

impl Writer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock the ledger")
    }

    fn insert(&self, connection: Option<TcpStream>, node: Ipv4Addr) -> io::Result<TcpStream> {
        let mut stream = connection.map_or_else(|| self.connect(node), Ok)?;
        let id = self.state().rows.len() + 1;
        let branch = self.state().branch;

        // An earlier attempt may have been committed without an acknowledgement.
        let sql = format!(
            "insert into ledger values ({id}, {branch}, '{id:0500}') \
             on conflict (id) do update set branch = {branch}; select 1"
        );
        self.query(&mut stream, &sql)?;

        let mut state = self.state();
        state.rows.push((branch, Instant::now()));
        state.acknowledged += 1;
        Ok(stream)
    }

    /// Opens a connection, and compares the database with the ledger.
    fn connect(&self, node: Ipv4Addr) -> io::Result<TcpStream> {
        let mut stream = match self.database {
            Database::Postgres => postgres::log_in(SocketAddr::from((node, 5432)))?,
            Database::Sqlite => {
                TcpStream::connect_timeout(&(node, 7000).into(), postgres::TIMEOUT)?
            }
        };
        stream.set_read_timeout(Some(postgres::TIMEOUT))?;

        let unacknowledged = self.state().rows.len() + 1;
        let sql = format!(
            "create table if not exists ledger (id bigint primary key, branch int, note text); \
             select count(*) || ' ' || coalesce(max(id), 0) || ' ' || coalesce(sum(branch), 0) \
             from ledger where id <> {unacknowledged}"
        );
        let summary = self.query(&mut stream, &sql)?;
        self.state().compare(&summary);
        Ok(stream)
    }

    /// Runs statements, of which the last returns one value.
    fn query(&self, stream: &mut TcpStream, sql: &str) -> io::Result<String> {
        if matches!(self.database, Database::Postgres) {
            return postgres::query(stream, sql);
        }

        // SQLite's shell exits at the first error.
        stream.write_all(format!("{sql};\n").as_bytes())?;
        let line = BufReader::new(stream).lines().next().transpose()?;
        line.filter(|line| line.starts_with(|c: char| c.is_ascii_digit()))
            .ok_or_else(|| io::Error::other("the statement failed"))
    }
}

impl State {
    /// `summary` has the number of rows, the highest ID and the sum of the branches.
    fn compare(&mut self, summary: &str) {
        let count = summary
            .split(' ')
            .next()
            .and_then(|count| count.parse().ok());
        let count = self.rows.len().min(count.unwrap_or(0));
        let lost = self.rows.split_off(count);

        let branches: usize = self.rows.iter().map(|(branch, _)| branch).sum();
        let expected = format!("{count} {count} {branches}");
        if summary != expected {
            self.corruption = Some(format!("expected the summary {expected}, found {summary}"));
        }

        self.branch += usize::from(!lost.is_empty());
        self.loss.extend(Loss {
            rows: lost.len(),
            since: lost.first().map(|(_, time)| *time),
        });
    }
}
