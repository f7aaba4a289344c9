//! Determines the stages that a build needs, and the base of each.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::{
    StepNetwork,
    image::{Platform, words::Expander},
};

use crate::{
    context::{Contexts, named},
    error::BuildError,
    parse::{Dockerfile, Kind, ParseError, Run, Stage},
    platforms::{self, Machine},
    request::Request,
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(
        "RUN needs a {platform} node, but this node is {machine}: register an emulator in /proc/sys/fs/binfmt_misc (install the package qemu-user-static), build on a matching node, or move the RUN to a stage that begins with FROM --platform=$BUILDPLATFORM"
    )]
    ForeignPlatform { platform: String, machine: String },
    #[error("network.host is not allowed: to permit RUN --network=host, build with {flags}")]
    HostNetwork { flags: &'static str },
    #[error("invalid from flag value {0}: invalid stage index {0}")]
    StageIndex(String),
}

/// The target of a name in `FROM`, `--from` or a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The empty image.
    Scratch,
    /// The index of a stage.
    Stage(usize),
    /// The name of a context in the request.
    Context(String),
    Image(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The index of the target stage.
    pub(crate) target: usize,
    /// The base of each stage.
    pub(crate) bases: Vec<Source>,
    /// The stages that each stage depends on.
    pub(crate) needs: Vec<BTreeSet<usize>>,
    /// Values of the `ARG`s before the first stage, for stages that redeclare them.
    pub(crate) globals: BTreeMap<String, String>,
    /// The platform of the resulting image.
    pub(crate) platform: Platform,
    /// The platform of each stage.
    pub(crate) platforms: Vec<Platform>,
}

impl Plan {
    pub(crate) fn new(
        file: &Dockerfile,
        request: &Request,
        platform: Platform,
        machine: &Machine,
    ) -> Result<Self, BuildError> {
        let expander = Expander::new(file.escape);
        let mut globals = platform_args(&platform, &machine.native);
        let target = find_target(&file.stages, &request.target)?;
        let name = file.stages[target].name.as_deref().unwrap_or("default");
        globals.insert("TARGETSTAGE".to_owned(), name.to_owned());
        for instruction in &file.globals {
            let Kind::Arg(named) = &instruction.kind else {
                continue;
            };
            for (name, default) in named {
                let lookup = |name: &str| globals.get(name).cloned();
                let default = default.as_deref().map(|text| expander.word(text, &lookup));
                let default = default.transpose();
                let default =
                    default.map_err(|error| ParseError::in_lines(instruction.lines, error))?;
                if let Some(value) = request.args.get(name).cloned().or(default) {
                    globals.insert(name.clone(), value);
                }
            }
        }
        let (mut bases, mut needs) = (Vec::new(), Vec::new());
        let mut platforms: Vec<Platform> = Vec::new();
        for (number, stage) in file.stages.iter().enumerate() {
            let lookup = |name: &str| globals.get(name).cloned();
            let parse_error = |text: String| ParseError::in_lines(stage.from.lines, text);
            let image = expander.word(&stage.image, &lookup);
            let image = image.map_err(|error| parse_error(error.to_string()))?;
            if image.is_empty() {
                let text = format!("base name ({}) should not be blank", stage.image);
                return Err(parse_error(text).into());
            }
            let before = &file.stages[..number];
            let base = match (
                named(&request.contexts, &image),
                stage_named(before, &image),
            ) {
                (Some(context), _) => Source::Context(context),
                (None, Some(stage)) => Source::Stage(stage),
                (None, None) if image == "scratch" => Source::Scratch,
                (None, None) => Source::Image(image),
            };
            let own = stage.platform.as_deref().unwrap_or_default();
            let own = expander
                .word(own, &lookup)
                .map_err(|error| parse_error(error.to_string()))?;
            platforms.push(match (own.as_str(), &base) {
                ("", Source::Stage(base)) => platforms[*base].clone(),
                ("", _) => platform.clone(),
                (own, _) => {
                    platforms::parse(own).map_err(|error| parse_error(error.to_string()))?
                }
            });
            let mut named = BTreeSet::new();
            if let Source::Stage(base) = base {
                named.insert(base);
            }
            for step in &stage.steps {
                for from in sources(&step.kind) {
                    let found = source(before, &request.contexts, from);
                    let found = found.map_err(|text| ParseError::in_lines(step.lines, text))?;
                    if let Source::Stage(stage) = found {
                        named.insert(stage);
                    }
                }
            }
            bases.push(base);
            needs.push(named);
        }
        let plan = Self {
            target,
            bases,
            needs,
            globals,
            platform,
            platforms,
        };
        plan.check_programs(file, request, machine)?;
        Ok(plan)
    }

    /// Refuses a `RUN` that cannot or may not run, before any step has started.
    fn check_programs(
        &self,
        file: &Dockerfile,
        request: &Request,
        machine: &Machine,
    ) -> Result<(), BuildError> {
        for stage in self.needed() {
            for step in &file.stages[stage].steps {
                if let Kind::Run(run) = &step.kind {
                    let checked = check_run(run, request, &self.platforms[stage], machine);
                    checked.map_err(|error| BuildError::Step {
                        problem: error.to_string(),
                        lines: step.lines,
                    })?;
                }
            }
        }
        Ok(())
    }

    /// All stages that the target needs, itself included, in their order.
    pub(crate) fn needed(&self) -> BTreeSet<usize> {
        let mut needed = BTreeSet::new();
        let mut open = vec![self.target];
        while let Some(stage) = open.pop() {
            if needed.insert(stage) {
                open.extend(&self.needs[stage]);
            }
        }
        needed
    }
}

/// Checks that a `RUN` can execute on this machine, and that the client allows the network it asks for.
pub(crate) fn check_run(
    run: &Run,
    request: &Request,
    platform: &Platform,
    machine: &Machine,
) -> Result<(), PlanError> {
    if !machine.runs(platform) {
        return Err(PlanError::ForeignPlatform {
            platform: platform.to_string(),
            machine: machine.native.to_string(),
        });
    }
    let is_allowed = request.allows_host_network || request.network == StepNetwork::Host;
    if run.network.as_deref() == Some("host") && !is_allowed {
        let flags = if request.is_classic {
            "--network host"
        } else {
            "--allow network.host or --network host"
        };
        return Err(PlanError::HostNetwork { flags });
    }
    Ok(())
}

/// Returns the predefined arguments, such as `TARGETARCH`.
fn platform_args(target: &Platform, machine: &Platform) -> BTreeMap<String, String> {
    let sides = [("TARGET", target), ("BUILD", machine)];
    let of_side = |(side, platform): (&str, &Platform)| {
        let variant = platform.variant.clone().unwrap_or_default();
        [
            (format!("{side}PLATFORM"), platform.to_string()),
            (format!("{side}OS"), platform.os.clone()),
            (format!("{side}ARCH"), platform.architecture.clone()),
            (format!("{side}VARIANT"), variant),
        ]
    };
    sides.into_iter().flat_map(of_side).collect()
}

/// Returns the `from` values of a step.
pub(crate) fn sources(kind: &Kind) -> Vec<&str> {
    match kind {
        Kind::Copy(copy) => copy.from.as_deref().into_iter().collect(),
        Kind::Run(run) => run
            .mounts
            .iter()
            .filter_map(|mount| mount.from.as_deref())
            .collect(),
        _ => Vec::new(),
    }
}

/// Resolves a `--from` value. `before` holds the earlier stages.
pub(crate) fn source(
    before: &[Stage],
    contexts: &Contexts,
    name: &str,
) -> Result<Source, PlanError> {
    if let Some(context) = named(contexts, name) {
        return Ok(Source::Context(context));
    }
    if let Some(stage) = stage_named(before, name) {
        return Ok(Source::Stage(stage));
    }
    match name.parse::<usize>() {
        Ok(number) if number < before.len() => Ok(Source::Stage(number)),
        Ok(_) => Err(PlanError::StageIndex(name.to_owned())),
        Err(_) if name == "scratch" => Ok(Source::Scratch),
        Err(_) => Ok(Source::Image(name.to_owned())),
    }
}

/// Returns the index of the last stage with this name.
fn stage_named(stages: &[Stage], name: &str) -> Option<usize> {
    let name = name.to_ascii_lowercase();
    stages
        .iter()
        .rposition(|stage| stage.name.as_ref() == Some(&name))
}

fn find_target(stages: &[Stage], target: &str) -> Result<usize, ParseError> {
    if target.is_empty() {
        return Ok(stages.len() - 1);
    }
    let number = target.parse().ok().filter(|number| *number < stages.len());
    let found = stage_named(stages, target).or(number);
    found.ok_or_else(|| {
        let names: Vec<_> = stages
            .iter()
            .filter_map(|stage| stage.name.as_deref())
            .collect();
        let known = match &names[..] {
            [] => "name a stage with FROM IMAGE AS NAME".to_owned(),
            names => format!("the Dockerfile has {}", names.join(", ")),
        };
        ParseError::at(
            0,
            format!("target stage {target:?} could not be found: {known}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(text: &str, target: &str) -> Result<Plan, BuildError> {
        plan_for(text, target, "linux/amd64")
    }

    fn machine() -> Machine {
        Machine {
            native: "linux/amd64".parse().unwrap(),
            emulated: vec!["linux/arm/v7".parse().unwrap()],
        }
    }

    fn plan_for(text: &str, target: &str, platform: &str) -> Result<Plan, BuildError> {
        let request = Request {
            target: target.to_owned(),
            args: BTreeMap::from([("v".to_owned(), "2".to_owned())]),
            contexts: Contexts::from([("lib:1".to_owned(), crate::Context::Client)]),
            ..Request::default()
        };
        let file = Dockerfile::parse(text).unwrap();
        Plan::new(&file, &request, platform.parse().unwrap(), &machine())
    }

    #[test]
    fn contexts_come_before_images() {
        let text = "FROM lib:1 AS a\nFROM lib\nCOPY --from=docker.io/library/lib:1 b c\n";
        let plan = plan(text, "").unwrap();
        assert_eq!(plan.bases[0], Source::Context("lib:1".to_owned()));
        assert_eq!(plan.bases[1], Source::Image("lib".to_owned()));
        assert_eq!(plan.needed(), BTreeSet::from([1]));
    }

    #[test]
    fn programs_run_only_where_they_can() {
        let cross = "FROM --platform=$BUILDPLATFORM go AS build\nRUN make $TARGETARCH\nFROM base\nCOPY --from=build a b\nENV c=d\n";
        let found = plan_for(cross, "", "arm64").unwrap();
        let platforms: Vec<String> = found.platforms.iter().map(ToString::to_string).collect();
        assert_eq!(platforms, ["linux/amd64", "linux/arm64"]);
        assert_eq!(found.globals["TARGETARCH"], "arm64");
        assert_eq!(found.globals["BUILDPLATFORM"], "linux/amd64");
        plan_for("FROM a\nRUN b", "", "linux/386").unwrap();
        plan_for("FROM a\nRUN b", "", "linux/arm/v6").unwrap();
        for (text, platform, expected) in [
            ("FROM a\nRUN b", "linux/arm64", "this node is linux/amd64"),
            (
                "FROM --platform=arm64 a AS b\nFROM b\nRUN c",
                "amd64",
                "RUN needs a linux/arm64 node",
            ),
            ("FROM --platform=windows/amd64 a", "amd64", "for linux only"),
            ("FROM --platform=linux/ a", "amd64", "invalid platform"),
        ] {
            let error = plan_for(text, "", platform).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_host_network_needs_the_consent_of_the_client() {
        let file = Dockerfile::parse("FROM a AS b\nFROM b\nRUN --network=host c").unwrap();
        let plan = |target: &str, allows_host_network, network| {
            let request = Request {
                target: target.to_owned(),
                allows_host_network,
                network,
                ..Request::default()
            };
            Plan::new(&file, &request, machine().native, &machine())
        };
        let error = plan("", false, StepNetwork::Bridge).unwrap_err();
        assert!(
            error.to_string().contains("--allow network.host"),
            "{error}"
        );
        assert!(plan("", false, StepNetwork::None).is_err());
        plan("", true, StepNetwork::Bridge).unwrap();
        plan("", false, StepNetwork::Host).unwrap();
        plan("b", false, StepNetwork::Bridge).unwrap();
    }

    #[test]
    fn only_what_the_target_names_is_needed() {
        let text = "ARG v=1 image=go:$v\nFROM $image AS build\nFROM build AS test\nFROM scratch AS docs\nFROM busybox\nCOPY --from=build a b\nCOPY --from=2 a b\nCOPY --from=alpine a b\n";
        let all = plan(text, "").unwrap();
        assert_eq!(all.needed(), BTreeSet::from([0, 2, 3]));
        assert_eq!(all.bases[0], Source::Image("go:2".to_owned()));
        assert_eq!(all.bases[1..3], [Source::Stage(0), Source::Scratch]);
        assert_eq!(plan(text, "TEST").unwrap().needed(), BTreeSet::from([0, 1]));
        assert_eq!(plan(text, "0").unwrap().target, 0);
        let error = plan(text, "x").unwrap_err().to_string();
        assert_eq!(
            error,
            "target stage \"x\" could not be found: the Dockerfile has build, test, docs"
        );
    }

    #[test]
    fn a_stage_knows_only_those_before_it() {
        let error = plan("FROM a AS b\nCOPY --from=0 c d", "").unwrap_err();
        assert_eq!(
            error.to_string(),
            "dockerfile parse error on line 2: invalid from flag value 0: invalid stage index 0"
        );
        let own = plan("FROM a AS b\nCOPY --from=b c d", "").unwrap();
        assert!(own.needs[0].is_empty());
        let blank = plan("FROM $none", "").unwrap_err().to_string();
        assert!(blank.ends_with("base name ($none) should not be blank"));
    }
}
