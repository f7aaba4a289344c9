//! `RUN`: runs a command in a container, and turns its changes into a layer.

use std::{collections::BTreeMap, os::unix::ffi::OsStrExt, path::Path};

use serde_json::json;
use shoal_engine::{EngineError, Ran, Step, StepNetwork};
use shoal_types::{spec::ContainerSpec, text::error_chain};

use crate::{
    builder::{ActiveStep, Build},
    client::Event,
    error::BuildError,
    mounts::{PreparedMounts, SCRIPTS, script_name},
    parse::{Command, Run, with_heredocs},
    plan::check_run,
    request::PROXIES,
    state::State,
    text::without_login,
};

const NODE_RAN_OUT: &str = "The node ran out of memory, and builds are killed before applications. \
    Use fewer parallel workers, or build on another machine.\n";
/// The exit status of a process that the supervisor kills when the node runs out of memory.
const KILLED: i32 = 137;
/// The host name of steps in BuildKit. A fixed name keeps random bytes out of images.
const HOSTNAME: &str = "buildkitsandbox";
const HOSTNAME_ARG: &str = "BUILDKIT_SANDBOX_HOSTNAME";

impl Build {
    pub(crate) async fn run(
        &self,
        state: &mut State,
        run: &Run,
        active: &ActiveStep,
    ) -> Result<bool, BuildError> {
        // The plan does not cover the `ONBUILD` triggers of images.
        let platform = &self.plan.platforms[active.stage];
        let checked = check_run(run, &self.request, platform, &self.shared.machine);
        checked.map_err(|error| active.error(error))?;
        let (words, script) = program(run, state);
        if words.is_empty() {
            return self.record_setting(state, "RUN []", active).await;
        }
        if self.request.is_classic {
            self.create_volume_directories(state, active).await?;
        }

        let args = state.shown_args(self.request.is_classic);
        let created_by = without_login(&format!("RUN {args}{}", words.join(" ")));
        self.charge(created_by.len(), active)?;
        let mut env = state.environment();
        let network = match run.network.as_deref() {
            Some("host") => StepNetwork::Host,
            Some("none") => StepNetwork::None,
            _ => self.request.network.clone(),
        };
        if network == StepNetwork::Host {
            self.request.require_admin("use the host's network")?;
        }
        let resolved = self.resolve_mounts(run, state, active).await?;
        let mut inputs = json!([
            "run",
            state.layers,
            words,
            script,
            env,
            state.settings.text("User"),
            state.settings.text("WorkingDir"),
            resolved.iter().map(|one| one.key()).collect::<Vec<_>>(),
            format!("{network:?}"),
            self.request.hosts,
            self.latest(),
        ]);
        // Added only when set, so that steps cached by earlier releases stay valid.
        let ulimits = self.request.ulimits.iter();
        let ulimits: Vec<_> = ulimits
            .map(|limit| (&limit.name, limit.soft, limit.hard))
            .collect();
        let (shm, hostname) = (
            self.request.host.shm_bytes,
            self.request.args.get(HOSTNAME_ARG),
        );
        if !ulimits.is_empty() || shm != 0 || hostname.is_some() {
            inputs = json!([inputs, ulimits, shm, hostname]);
        }
        let key = self.request.cache_key(&inputs);
        let _alone = self.store.claim(&key).await;
        if let Some(image) = self.cached_step(&key, &state.layers, active).await {
            state.adopt(key, &image, &created_by);
            return Ok(true);
        }
        // Proxy variables affect how a step reaches the network, not its result.
        for name in PROXIES {
            let args = &self.request.args;
            let either = [name.to_ascii_lowercase(), name.to_ascii_uppercase()];
            let given = args.get(name).or_else(|| args.get(&either[0]));
            if let Some(value) = given.or_else(|| args.get(&either[1])) {
                env.entry(name.to_owned()).or_insert_with(|| value.clone());
            }
        }
        let mounted = self.mounts(run, &resolved, active).await?;
        env.extend(mounted.env.clone());
        let stubs = self.stubs(state, &mounted, active)?;
        let ran = self
            .start(state, &words, env, network, &mounted, active)
            .await?;
        let latest = self.latest();
        let kept = self.store.keep(&key, state.layers.clone(), move |file| {
            ran.pack(file, &stubs, latest)
        });
        let image = kept
            .await
            .map_err(|error| active.error(error_chain(&error)))?;
        state.adopt(key, &image, &created_by);
        Ok(false)
    }

    /// The mount points that are created for the step, innermost first.
    fn stubs(
        &self,
        state: &mut State,
        mounted: &PreparedMounts,
        active: &ActiveStep,
    ) -> Result<Vec<Vec<u8>>, BuildError> {
        let over = self.files(state, active)?;
        let mut stubs = Vec::new();
        let points = mounted.points.iter().map(|point| point.target.as_path());
        let files = mounted.files.iter().map(|file| Path::new(&file.target));
        for target in points.chain(files) {
            let real = over.resolve(target.as_os_str().as_bytes());
            let mut real = real.map_err(|error| active.error(error))?;
            while !real.is_empty() {
                let there = over.status(&real).map_err(|error| active.error(error))?;
                if there.is_some() {
                    break;
                }
                let above = real.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
                stubs.push(real.clone());
                real.truncate(above);
            }
        }
        stubs.sort_by_key(|stub| std::cmp::Reverse(stub.len()));
        Ok(stubs)
    }

    async fn start(
        &self,
        state: &State,
        words: &[String],
        env: BTreeMap<String, String>,
        network: StepNetwork,
        mounted: &PreparedMounts,
        active: &ActiveStep,
    ) -> Result<Ran, BuildError> {
        let mut spec = ContainerSpec::new("");
        spec.command = words.to_vec();
        let env = env
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"));
        spec.env = env.collect();
        state.settings.text("User").clone_into(&mut spec.user);
        spec.dir = state.settings.directory();
        spec.hosts.clone_from(&self.request.hosts);
        let fixed = (!self.request.is_classic).then_some(HOSTNAME);
        let given = self.request.args.get(HOSTNAME_ARG).map(String::as_str);
        if let Some(name) = given.or(fixed) {
            spec.hostname = name.replace(|c: char| c.is_whitespace() || c.is_control(), "-");
            if matches!(network, StepNetwork::Host | StepNetwork::None) {
                spec.hosts.push(format!("127.0.0.1 {}", spec.hostname));
            }
        }
        spec.ulimits.clone_from(&self.request.ulimits);
        let mut host = self.request.host.clone();
        host.limits.lower_priority();

        let step = Step {
            lower: state.lower.clone(),
            spec,
            host,
            limits: self.request.limits.clone(),
            mounts: mounted.points.clone(),
            files: mounted.files.clone(),
            network,
            blocks_metadata: self.request.blocks_metadata(),
        };
        let output = |stream: u8, bytes: &[u8]| {
            self.client.report(Event::Output {
                step: active.id,
                stream,
                bytes,
            });
        };
        let command = without_login(&words.join(" "));
        let failed = |code| BuildError::Command {
            command: command.clone(),
            code,
            lines: active.lines,
        };
        match Box::pin(self.engine.run_step(step, &output)).await {
            // A shell can hide the loss of a worker, and the incomplete layer would be cached.
            Ok(ran) if ran.code == 0 && !ran.node_ran_out => Ok(ran),
            Ok(ran) => {
                let code = if ran.oom_killed {
                    output(2, b"the process was killed: out of memory\n");
                    if ran.node_ran_out {
                        output(2, NODE_RAN_OUT.as_bytes());
                    }
                    KILLED
                } else {
                    ran.code
                };
                if self.request.keeps_failed_step
                    && let Err(error) = Box::pin(self.keep_failed_step(state, words, ran)).await
                {
                    self.warn(
                        active,
                        &format!("failed to keep the files of the step: {error}"),
                    );
                }
                Err(failed(code))
            }
            Err(EngineError::Start { message, code }) => {
                output(2, format!("{message}\n").as_bytes());
                Err(failed(code))
            }
            Err(error) => Err(active.error(error)),
        }
    }
}

/// Returns the command of a step, and the text of its script if it needs a script file.
fn program(run: &Run, state: &State) -> (Vec<String>, Option<String>) {
    let settings = &state.settings;
    let Command::Shell(line) = &run.command else {
        return (settings.words(&run.command), None);
    };
    let shell = |line: String| settings.words(&Command::Shell(line));
    match &run.heredocs[..] {
        [] => (settings.words(&run.command), None),
        [one] if is_alone(line) && one.content.starts_with("#!") => {
            let path = format!("{SCRIPTS}/{}", script_name(one));
            (vec![path], Some(one.content.clone()))
        }
        [one] if is_alone(line) => (shell(one.content.clone()), None),
        // The shell reads these here-documents itself.
        all => (shell(with_heredocs(line, all)), None),
    }
}

/// Whether the text is only the start of a here-document.
fn is_alone(line: &str) -> bool {
    line.starts_with("<<")
        && line
            .trim_start_matches(['<', '-'])
            .split_whitespace()
            .count()
            == 1
}

#[cfg(test)]
mod tests {
    use shoal_engine::image::Platform;

    use super::*;
    use crate::parse::{Dockerfile, Kind};

    fn of(text: &str) -> (Vec<String>, Option<String>) {
        let file = Dockerfile::parse(&format!("FROM x\n{text}")).unwrap();
        let Kind::Run(run) = &file.stages[0].steps[0].kind else {
            panic!("{file:?}")
        };
        program(run, &State::scratch(&Platform::host()))
    }

    #[test]
    fn scripts_are_run_as_they_are_written() {
        let shell = |line: &str| ["/bin/sh", "-c", line].map(str::to_owned).to_vec();
        assert_eq!(of("RUN << 'E'\na\nE\n"), (shell("a\n"), None));
        assert_eq!(of("RUN x $(( a << b ))"), (shell("x $(( a << b ))"), None));
        assert_eq!(of("RUN a | b"), (shell("a | b"), None));
        assert_eq!(of("RUN <<E\na\nb\nE\n"), (shell("a\nb\n"), None));
        assert_eq!(
            of("RUN cat <<E >f\na\nE\n"),
            (shell("cat <<E >f\na\nE"), None)
        );
        let (words, script) = of("RUN <<E\n#!/bin/x\nE\n");
        assert_eq!(words, ["/dev/pipes/E"]);
        assert_eq!(script.as_deref(), Some("#!/bin/x\n"));
        assert_eq!(of("RUN <<../E\n#!/bin/x\n../E\n").0, ["/dev/pipes/.._E"]);
    }
}
