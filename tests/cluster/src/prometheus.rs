//! Debian's Prometheus, with the configuration that the repository ships.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{Host, Output, cache, command::run, wait_for};

const ADDRESS: &str = "127.0.0.1:9090";

/// A Prometheus server in a manager's network namespace. Dropping it ends the server.
#[derive(Debug)]
pub struct Prometheus<'a> {
    host: &'a Host,
    server: Child,
}

impl<'a> Prometheus<'a> {
    /// Starts the server with the text of `config`, changed to use the socket of `host` and short intervals.
    pub fn start(host: &'a Host, config: &str) -> Result<Self> {
        let config = config.replace("unix:///run/shoal/shoal.sock", &host.socket());
        let file = host.path("prometheus.yml");
        fs::write(&file, config.replace("15s", "1s"))?;
        let server = host
            .in_network(program("prometheus")?)
            .args(["--config.file", &file, "--web.listen-address", ADDRESS])
            .args(["--storage.tsdb.path", &host.path("tsdb")])
            .args(["--scrape.discovery-reload-interval", "500ms"])
            .stdin(Stdio::null())
            .stderr(File::create(host.path("prometheus.log"))?)
            .spawn()?;
        Ok(Self { host, server })
    }

    /// Waits until an instant query returns at least one number, and returns the numbers.
    #[track_caller]
    pub fn wait_values(&self, query: &str) -> Vec<f64> {
        let ask = || {
            let mut curl = self.host.in_network("curl");
            curl.args(["-sS", "--max-time", "5", "--data-urlencode"]);
            curl.arg(format!("query={query}"));
            run(curl.arg(format!("http://{ADDRESS}/api/v1/query"))).stdout
        };
        values(&wait_for(query, ask, |body| !values(body).is_empty()))
    }

    /// Runs `promtool check metrics` on the response to a scrape.
    pub fn check(metrics: &str, directory: &Path) -> Result<Output> {
        let file = directory.join("scrape.txt");
        fs::write(&file, metrics)?;
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec \"$0\" check metrics <\"$1\""]);
        Ok(run(shell.arg(program("promtool")?).arg(file)))
    }
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn program(name: &str) -> Result<PathBuf> {
    let path = cache()?.join("prometheus/usr/bin").join(name);
    ensure!(
        path.exists(),
        "{name} is missing: run tests/run.sh --prepare"
    );
    Ok(path)
}

/// Returns the finite values in the response to a query.
fn values(body: &str) -> Vec<f64> {
    let response: Value = serde_json::from_str(body).unwrap_or_default();
    let series = response["data"]["result"].as_array().into_iter().flatten();
    let values = series.filter_map(|series| series["value"][1].as_str()?.parse::<f64>().ok());
    values.filter(|value| value.is_finite()).collect()
}
