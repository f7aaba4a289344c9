//! Selects the daemon from the flags, the environment and the current context.

use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::ArgMatches;
use shoal_api_types::{
    client::{Endpoint, TlsFiles},
    wire::AccessToken,
};
use shoal_project::platform;

use super::{
    address::{SshAddress, parse_host},
    dialer::{Fallbacks, PROGRAM, endpoint_with},
    managers::Known,
    search::Search,
    ssh::{Ssh, parse_persistence},
    store::{DEFAULT, Store},
};
use crate::{
    config::{Config, variable},
    error::{CliError, Result},
    output,
};

const MAX_ADDRESSES: usize = 16;
const SHOAL_SOCKET: &str = "/run/shoal/shoal.sock";
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// TLS settings. The default files are `ca.pem`, `cert.pem` and `key.pem` in `$DOCKER_CERT_PATH`, or else in the client's
/// configuration directory.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct TlsFlags {
    /// Use TLS; implied by --tlsverify
    #[arg(long = "tls")]
    is_on: bool,
    /// Trust certs signed only by this CA (default "~/.docker/ca.pem")
    #[arg(long = "tlscacert", value_name = "string")]
    ca: Option<PathBuf>,
    /// Path to TLS certificate file (default "~/.docker/cert.pem")
    #[arg(long = "tlscert", value_name = "string")]
    cert: Option<PathBuf>,
    /// Path to TLS key file (default "~/.docker/key.pem")
    #[arg(long = "tlskey", value_name = "string")]
    key: Option<PathBuf>,
    /// Use TLS and verify the remote
    #[arg(long = "tlsverify")]
    verifies: bool,
}

/// The daemons that may run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Any manager, so a context's fallbacks apply.
    Cluster,
    /// Like `Cluster`, but the selected node will do if no manager answers.
    PreferCluster,
    /// Only the selected node. On another node, a command such as `volume rm` would change different objects.
    Node,
    /// The daemon of this machine, whatever the current context is.
    Local,
}

impl Reach {
    pub(crate) fn of(matches: &ArgMatches) -> Self {
        match matches.subcommand() {
            // On a fallback, `exec` accepts only the containers of tasks.
            Some(("exec", _)) => Self::PreferCluster,
            Some((
                "alert" | "audit" | "ci" | "backup" | "config" | "deploy" | "machine" | "migrate"
                | "node" | "project" | "route" | "router" | "secret" | "service" | "stack"
                | "status" | "team" | "token" | "web",
                _,
            )) => Self::Cluster,
            Some(("container", container)) if container.subcommand_name() == Some("exec") => {
                Self::PreferCluster
            }
            Some(("volume", volume)) => match volume.subcommand() {
                Some((
                    "failover" | "home" | "merge" | "move" | "release" | "restore" | "snapshot",
                    _,
                )) => Self::Cluster,
                Some(("ls", ls)) if ls.get_flag("cluster") => Self::Cluster,
                Some(("export" | "import", args))
                    if args
                        .get_one::<String>("node")
                        .is_some_and(|node| !matches!(node.as_str(), "" | "self")) =>
                {
                    Self::Cluster
                }
                _ => Self::Node,
            },
            Some(("top", top)) if !top.contains_id("container") => Self::Cluster,
            Some(("system", system)) if system.subcommand_name() == Some("dial-stdio") => {
                Self::Local
            }
            _ => Self::Node,
        }
    }
}

/// The parts of a command line that select the daemon.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) host: Option<&'a str>,
    pub(crate) context: Option<&'a str>,
    pub(crate) tls: &'a TlsFlags,
    pub(crate) reach: Reach,
    /// Whether `ssh` may prompt for a password or a host key.
    pub(crate) is_interactive: bool,
    /// `host` is an environment's, so it stands for a cluster instead of one server.
    pub(crate) is_environment: bool,
}

#[derive(derive_more::Display)]
pub(crate) enum Selection {
    Host(String),
    #[display("the context {_0}")]
    Context(String),
    #[display("this machine")]
    Default,
}

impl Selection {
    /// Returns its managers in a form that can be compared. A missing context has none.
    pub(crate) fn addresses(&self, config: &Config) -> Result<Vec<String>> {
        let hosts = match self {
            Self::Host(host) if is_list(host) => {
                return Ok(parse_list(host)?
                    .iter()
                    .map(|own| format!("tcp://{own}"))
                    .collect());
            }
            Self::Host(host) => vec![host.clone()],
            Self::Context(name) if name != DEFAULT => match Store::new(config)?.load(name)? {
                Some(context) => [
                    vec![context.host().to_owned()],
                    context.fallbacks().to_vec(),
                    // An environment may still name a server that was retired.
                    Known::load(&Store::new(config)?.managers_file(name))
                        .nodes
                        .into_keys()
                        .collect(),
                ]
                .concat(),
                None => Vec::new(),
            },
            Self::Context(_) | Self::Default => vec![default_host()],
        };

        let mut addresses = Vec::new();
        for (index, host) in hosts.iter().enumerate() {
            addresses.push(if index > 0 || host.starts_with("ssh://") {
                host.parse::<SshAddress>()?.to_string()
            } else {
                secure_port(&parse_host(host)?.to_string(), host)
            });
        }
        Ok(addresses)
    }
}

/// Returns the socket of the user's rootless daemon, or else that of the system's daemon. A stopped
/// rootless daemon counts too, so that its commands never reach another daemon.
fn local_socket() -> PathBuf {
    platform::rootless_exec_root()
        .filter(|root| root.join("shoal-rootless").exists())
        .map_or_else(|| SHOAL_SOCKET.into(), |root| root.join("shoal.sock"))
}

/// The address of the context `default`.
pub(crate) fn default_host() -> String {
    let host = variable("SHOAL_HOST").or_else(|| variable("DOCKER_HOST"));
    host.unwrap_or_else(|| default_endpoint(&local_socket(), Path::new(DOCKER_SOCKET)).to_string())
}

impl<'a> Target<'a> {
    /// Returns the selection, and the flag or variable that has made it.
    pub(crate) fn selection(&self, config: &Config) -> Result<(Selection, Option<&'static str>)> {
        let flag = self
            .host
            .map(|_| "--host")
            .or_else(|| self.context.map(|_| "--context"));
        let mut names = ["SHOAL_HOST", "SHOAL_CONTEXT", "DOCKER_HOST"].into_iter();
        let source = flag.or_else(|| names.find(|name| variable(name).is_some()));
        Ok((self.select_with(config, &variable)?, source))
    }

    /// Selects the cluster that a project's environment names.
    pub(crate) fn redirect(self, selection: Option<&'a Selection>) -> Self {
        let (host, context) = match selection {
            Some(Selection::Host(host)) => (Some(host.as_str()), None),
            Some(Selection::Context(name)) => (None, Some(name.as_str())),
            Some(Selection::Default) | None => return self,
        };
        Self {
            host,
            context,
            is_environment: true,
            ..self
        }
    }

    /// Returns the name of the selected context, which may not exist.
    pub(crate) fn context_name(&self, config: &Config) -> Result<String> {
        Ok(match self.select_with(config, &variable)? {
            Selection::Context(name) => name,
            Selection::Host(_) | Selection::Default => DEFAULT.to_owned(),
        })
    }

    /// Returns the name of the selected context, and its endpoint.
    pub(crate) fn resolve(&self, config: &Config) -> Result<(String, Endpoint)> {
        let host = match self.select_with(config, &variable)? {
            Selection::Context(name) if name != DEFAULT => {
                let endpoint = self.context_endpoint(&Store::new(config)?, &name)?;
                return Ok((name, endpoint));
            }
            Selection::Host(host) => host,
            // A remote client must not reach dockerd while Shoal's daemon is stopped.
            Selection::Default if self.reach == Reach::Local => {
                format!("unix://{}", local_socket().display())
            }
            Selection::Default if self.token()?.is_some() => {
                return Err(CliError::message(
                    "SHOAL_TOKEN needs the address of a manager: set SHOAL_HOST=tcp://MANAGER:2376",
                ));
            }
            Selection::Context(_) | Selection::Default => default_host(),
        };
        let store = Store::new(config).ok().filter(|_| self.is_environment);
        let file = store.map(|store| store.managers_file(&host));
        let endpoint = self.endpoint(&host, &[], file, self.tls_files(config))?;
        Ok((DEFAULT.to_owned(), endpoint))
    }

    fn select_with(
        &self,
        config: &Config,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Selection> {
        if self.host.is_some() && self.context.is_some() {
            return Err(CliError::message(
                "conflicting options: cannot specify both --host and --context",
            ));
        }
        let sources = [
            self.host.map(str::to_owned).map(Selection::Host),
            self.context.map(str::to_owned).map(Selection::Context),
            variable("SHOAL_HOST").map(Selection::Host),
            variable("SHOAL_CONTEXT").map(Selection::Context),
            variable("DOCKER_HOST").map(Selection::Host),
        ];
        if let Some(selection) = sources.into_iter().flatten().next() {
            return Ok(selection);
        }
        let Ok(store) = Store::new(config) else {
            return Ok(Selection::Default);
        };
        // A context that Docker created usually names a dockerd, and earlier releases ignored the variable.
        if let Some(name) = variable("DOCKER_CONTEXT") {
            if matches!(store.load(&name), Ok(Some(context)) if context.is_shoal()) {
                return Ok(Selection::Context(name));
            }
            if name != DEFAULT && io::stderr().is_terminal() {
                output::note(format!(
                    "WARNING: ignoring DOCKER_CONTEXT={name}, because Shoal did not create that context. Select it with --context or SHOAL_CONTEXT"
                ));
            }
            return Ok(Selection::Default);
        }
        if self.reach == Reach::Local {
            return Ok(Selection::Default);
        }
        let current = store.current()?;
        Ok(current.map_or(Selection::Default, Selection::Context))
    }

    fn context_endpoint(&self, store: &Store, name: &str) -> Result<Endpoint> {
        let context = store.get(name)?;
        if self.token()?.is_none()
            && let Some(token) = store.login(name)?
        {
            return Ok(Endpoint::Token(
                parse_list(context.host())?.join(","),
                Box::new(token),
            ));
        }

        let files = store.tls_files(name);
        let has_tls = files.ca.exists() || files.cert.exists() || context.skips_tls_verify();
        self.endpoint(
            context.host(),
            context.fallbacks(),
            Some(store.managers_file(name)),
            has_tls.then_some(files),
        )
    }

    fn endpoint(
        &self,
        host: &str,
        fallbacks: &[String],
        managers_file: Option<PathBuf>,
        tls: Option<TlsFiles>,
    ) -> Result<Endpoint> {
        if is_list(host) {
            let token = self.token()?.ok_or_else(|| {
                CliError::message(
                    "several addresses need SHOAL_TOKEN. For SSH, use a context with --fallback",
                )
            })?;
            return Ok(Endpoint::Token(
                parse_list(host)?.join(","),
                Box::new(token),
            ));
        }
        if !host.starts_with("ssh://") {
            let endpoint = parse_host(host)?;
            if let Endpoint::Tcp(address) = &endpoint
                && let Some(token) = self.token()?
            {
                return Ok(Endpoint::Token(secure_port(address, host), Box::new(token)));
            }
            return Ok(match (endpoint, tls) {
                (Endpoint::Tcp(address), Some(files)) => {
                    Endpoint::Tls(secure_port(&address, host), files)
                }
                (endpoint, _) => endpoint,
            });
        }

        let persistence =
            variable("SHOAL_SSH_PERSIST").map_or(Ok(None), |text| parse_persistence(&text))?;
        let mut ssh = Ssh::new(host.parse()?).persistent(persistence);
        ssh.is_interactive = self.is_interactive;
        let fallbacks = match (self.reach, managers_file, fallbacks) {
            (Reach::Cluster | Reach::PreferCluster, Some(file), _) => Fallbacks::Use(Search {
                fallbacks: fallbacks
                    .iter()
                    .map(|own| own.parse::<SshAddress>())
                    .collect::<Result<_, _>>()?,
                file,
                accepts_any: self.reach == Reach::PreferCluster,
            }),
            (Reach::Node, _, [first, ..]) => Fallbacks::Suggest(first.clone()),
            _ => Fallbacks::None,
        };
        Ok(endpoint_with(Arc::new(ssh), PROGRAM, fallbacks))
    }

    /// Returns the token in `SHOAL_TOKEN`. It is not a flag, because other users can read a command line.
    pub(crate) fn token(&self) -> Result<Option<AccessToken>> {
        let text = variable("SHOAL_TOKEN").filter(|_| self.reach != Reach::Local);
        let token = text.map(|text| text.parse::<AccessToken>()).transpose();
        token.map_err(|error| CliError::message(format!("SHOAL_TOKEN: {error}")))
    }

    /// Returns the certificate files, if the flags or the environment turn TLS on.
    fn tls_files(&self, config: &Config) -> Option<TlsFiles> {
        let tls = self.tls;
        if !tls.is_on && !tls.verifies && variable("DOCKER_TLS_VERIFY").is_none() {
            return None;
        }
        let directory = variable("DOCKER_CERT_PATH").map(PathBuf::from);
        let directory = directory.or_else(|| config.directory().map(Path::to_owned));
        let mut files = TlsFiles::in_directory(&directory.unwrap_or_default());
        for (file, given) in [
            (&mut files.ca, &tls.ca),
            (&mut files.cert, &tls.cert),
            (&mut files.key, &tls.key),
        ] {
            if let Some(given) = given {
                file.clone_from(given);
            }
        }
        Some(files)
    }
}

fn is_list(host: &str) -> bool {
    host.contains(',') && !host.starts_with("unix://") && !host.starts_with('/')
}

/// Parses the comma-separated addresses at which managers accept tokens.
pub(crate) fn parse_list(hosts: &str) -> Result<Vec<String>> {
    let parse = |(index, host): (usize, &str)| match parse_host(host) {
        Ok(Endpoint::Tcp(address)) if index < MAX_ADDRESSES => Ok(secure_port(&address, host)),
        _ => Err(CliError::message(format!(
            "invalid list of managers: write up to {MAX_ADDRESSES} addresses as tcp://HOST[:PORT],tcp://HOST[:PORT]"
        ))),
    };
    hosts
        .split(',')
        .map(str::trim)
        .enumerate()
        .map(parse)
        .collect()
}

/// Replaces the default port 2375 with the TLS port 2376, unless the user wrote the port.
fn secure_port(address: &str, given: &str) -> String {
    match address.strip_suffix(":2375") {
        Some(host) if !given.trim_end_matches('/').ends_with(":2375") => format!("{host}:2376"),
        _ => address.to_owned(),
    }
}

fn default_endpoint(shoal: &Path, docker: &Path) -> Endpoint {
    // Elsewhere, that socket belongs to Docker Desktop.
    let path = if cfg!(target_os = "linux") && !shoal.exists() && docker.exists() {
        docker
    } else {
        shoal
    };
    Endpoint::Unix(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::Context;

    /// Returns the selection as text. `ours` is a context of Shoal, and `theirs` is Docker's current context.
    fn selected(flags: [Option<&str>; 2], variables: &[(&str, &str)], reach: Reach) -> String {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.json");
        std::fs::write(file, r#"{"currentContext":"theirs"}"#).unwrap();
        let config = Config::load(Some(dir.path().to_owned()));
        let store = Store::new(&config).unwrap();
        let context = |name| Context::new(name, "ssh://a".to_owned(), Vec::new()).unwrap();
        store.save(&context("ours")).unwrap();
        store.save(&context("current")).unwrap();
        let theirs = r#"{"Name":"theirs","Metadata":{},"Endpoints":{"docker":{"Host":"ssh://d"}}}"#;
        store.save(&serde_json::from_str(theirs).unwrap()).unwrap();
        if reach != Reach::Node {
            store.set_current("current").unwrap();
        }
        let target = Target {
            host: flags[0],
            context: flags[1],
            tls: &TlsFlags::default(),
            reach,
            is_interactive: false,
            is_environment: false,
        };
        let variable = |name: &str| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        match target.select_with(&config, &variable) {
            Ok(Selection::Host(host)) => host,
            Ok(Selection::Context(name)) => name,
            Ok(Selection::Default) => DEFAULT.to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn flags_come_before_variables_and_the_current_context() {
        let all = [
            ("SHOAL_HOST", "h1"),
            ("SHOAL_CONTEXT", "theirs"),
            ("DOCKER_HOST", "h2"),
            ("DOCKER_CONTEXT", "ours"),
        ];
        let select = |flags, variables| selected(flags, variables, Reach::Cluster);
        assert_eq!(select([Some("h0"), None], &all[..]), "h0");
        assert_eq!(select([None, Some("c")], &all[..]), "c");
        assert!(select([Some("h0"), Some("c")], &all[..]).starts_with("conflicting options"));
        let expected = ["h1", "theirs", "h2", "ours", "current"];
        for (skipped, expected) in expected.into_iter().enumerate() {
            assert_eq!(select([None, None], &all[skipped..]), expected);
        }
    }

    #[test]
    fn dockers_choice_of_context_does_not_redirect_shoal() {
        assert_eq!(selected([None, None], &[], Reach::Node), DEFAULT);
        for name in ["theirs", "missing"] {
            let variables = [("DOCKER_CONTEXT", name)];
            assert_eq!(selected([None, None], &variables, Reach::Cluster), DEFAULT);
        }
    }

    #[test]
    fn the_relay_ignores_the_current_context() {
        assert_eq!(selected([None, None], &[], Reach::Local), DEFAULT);
    }

    #[test]
    fn shoal_s_socket_is_preferred_to_docker_s() {
        let dir = tempfile::tempdir().unwrap();
        let (shoal, docker) = (dir.path().join("s"), dir.path().join("d"));
        let chosen = || default_endpoint(&shoal, &docker);
        assert_eq!(chosen(), Endpoint::Unix(shoal.clone()));
        std::fs::write(&docker, "").unwrap();
        assert_eq!(chosen(), Endpoint::Unix(docker.clone()));
        std::fs::write(&shoal, "").unwrap();
        assert_eq!(chosen(), Endpoint::Unix(shoal.clone()));
    }

    #[test]
    fn a_list_has_a_limited_number_of_tcp_addresses() {
        assert_eq!(parse_list("tcp://a, b:1").unwrap(), ["a:2376", "b:1"]);
        for bad in [
            "a,",
            "a,ssh://b",
            "a,/run/s",
            &["a"; MAX_ADDRESSES + 1].join(","),
        ] {
            assert!(parse_list(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn hosts_may_leave_out_their_scheme() {
        assert_eq!(parse_host("/a/b").unwrap().to_string(), "unix:///a/b");
        assert_eq!(parse_host("h:1").unwrap().to_string(), "tcp://h:1");
        assert!(parse_host("ftp://h").is_err());
        assert_eq!(secure_port("h:2375", "tcp://h"), "h:2376");
        assert_eq!(secure_port("h:2375", "h:2375"), "h:2375");
    }

    #[test]
    fn commands_that_need_no_particular_node_use_fallbacks() {
        for (line, reach) in [
            ("volume ls --cluster", Reach::Cluster),
            ("volume import --node b data", Reach::Cluster),
            ("volume home data b", Reach::Cluster),
            ("exec web.1 sh", Reach::PreferCluster),
            ("backup ls", Reach::Cluster),
            ("volume failover data", Reach::Cluster),
            ("volume restore --from latest data", Reach::Cluster),
            ("volume snapshot ls data", Reach::Cluster),
            ("volume ls", Reach::Node),
            ("volume import data", Reach::Node),
            ("volume rm data", Reach::Node),
        ] {
            let command = <crate::Cli as clap::CommandFactory>::command();
            let matches =
                command.try_get_matches_from(["shoal"].into_iter().chain(line.split(' ')));
            assert_eq!(Reach::of(&matches.unwrap()), reach, "{line}");
        }
    }
}
