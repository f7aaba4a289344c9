//! The stored data of image updates. It is JSON, so its types can gain fields.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Grant, Sensitive, Tried, kind};
use crate::{
    Id, Timestamp,
    spec::{Schedule, Times, Zone},
    units,
};

/// A project's `x-updates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// The options as they were written.
    pub options: BTreeMap<String, String>,
    pub times: Times,
    /// The leader sets it from the option `timezone`.
    #[serde(default)]
    pub zone: Zone,
    pub min_age: Duration,
    pub only_notifies: bool,
}

impl UpdatePolicy {
    const DEFAULT_SCHEDULE: &str = "0 4 * * *";
    const MAX_AGE: Duration = Duration::from_hours(365 * 24);
    const MAX_VALUE: usize = 256;

    /// An error has the invalid option, and the rest of a sentence about it.
    pub fn parse(options: &BTreeMap<String, String>) -> Result<Self, (&str, String)> {
        let (mut schedule, mut min_age, mut only_notifies) =
            (Self::DEFAULT_SCHEDULE, Duration::ZERO, false);
        for (key, value) in options {
            let invalid = |fix: &str| (key.as_str(), fix.to_owned());
            match (key.as_str(), value.as_str()) {
                _ if value.len() > Self::MAX_VALUE => {
                    return Err(invalid(&format!(
                        "must have at most {} bytes",
                        Self::MAX_VALUE
                    )));
                }
                ("schedule", text) => schedule = text,
                ("timezone", name) if !name.is_empty() => {}
                ("min-age", "0") | ("mode", "deploy") => {}
                ("min-age", text) => {
                    let age = units::interval(text).filter(|age| *age <= Self::MAX_AGE);
                    min_age = age.ok_or_else(|| {
                        invalid("must be a duration of at most 365d, such as 12h or 3d")
                    })?;
                }
                ("mode", "notify") => only_notifies = true,
                ("mode", _) => return Err(invalid("must be deploy or notify")),
                _ => {
                    return Err(invalid(
                        "is not an option: use schedule, timezone, min-age or mode",
                    ));
                }
            }
        }

        let times = schedule.parse::<Times>();
        Ok(Self {
            options: options.clone(),
            times: times.map_err(|error| ("schedule", format!("is not valid: {error}")))?,
            zone: Zone::default(),
            min_age,
            only_notifies,
        })
    }

    /// Returns the first scheduled time that is later than `time`.
    pub fn next_after(&self, time: Timestamp) -> Timestamp {
        Schedule {
            zone: self.zone.clone(),
            ..Schedule::new(self.times)
        }
        .next_after(time)
        .unwrap_or(Timestamp(i64::MAX))
    }
}

/// What a deployment's files have said beyond the specs, so that it can be repeated without them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recipe {
    pub policy: Option<UpdatePolicy>,
    pub restore_points: String,
    /// A [`SourceRecord`](crate::selection::SourceRecord) as JSON, or empty.
    pub sources: String,
    pub services: BTreeMap<String, RecipeService>,
    /// The deploy grant that has written any part of the recipe. `None` stands for administrators.
    pub grant: Option<Grant>,
    /// The token that the grant belongs to.
    pub token: Option<Id<kind::Token>>,
    /// The end of the last deployment that has run migrations.
    pub migrated_at: Option<Timestamp>,
}

impl Recipe {
    /// Returns the services that have `pre_start` steps, or wait for another one to complete.
    pub fn migrating(&self) -> impl Iterator<Item = &String> {
        let entries = self.services.iter();
        let migrating = entries.filter(|(_, own)| !own.migrations.is_empty() || own.has_steps());
        migrating.map(|(name, _)| name)
    }

    /// Returns the services that depend on `name`, directly or through others. Those that form a
    /// cycle with it are left out, so that no two services wait for each other.
    pub fn dependants(&self, name: &str) -> BTreeSet<String> {
        let mut edges = Vec::new();
        for (own, entry) in &self.services {
            let all = entry.servers().into_iter().chain(entry.migrations.clone());
            edges.extend(all.map(|other| [own.clone(), other]));
        }
        let reachable = |from: usize| {
            let (mut found, mut pending) = (BTreeSet::new(), vec![name]);
            while let Some(current) = pending.pop() {
                let next = edges.iter().filter(|edge| edge[from] == current);
                let next = next.map(|edge| edge[1 - from].as_str());
                pending.extend(next.filter(|other| found.insert(*other)));
            }
            found
        };
        let (dependencies, dependants) = (reachable(0), reachable(1));
        let others = dependants.difference(&dependencies);
        others.map(|name| (*name).to_owned()).collect()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecipeService {
    /// The services that must complete before this one starts.
    pub migrations: Vec<String>,
    /// The client's JSON. The leader reads only the names in its object `servers`, and whether
    /// its array `steps` is empty.
    pub settings: Sensitive,
    /// The image of the last successful deployment.
    pub image: String,
    /// A hash of the rest of its container spec at that time.
    pub fingerprint: String,
}

impl RecipeService {
    /// Returns the dependencies other than migrations.
    pub fn servers(&self) -> Vec<String> {
        let settings = self.settings();
        let servers = settings["servers"].as_object().into_iter().flatten();
        servers.map(|(name, _)| name.clone()).collect()
    }

    fn has_steps(&self) -> bool {
        !self.settings()["steps"][0].is_null()
    }

    fn settings(&self) -> serde_json::Value {
        serde_json::from_str(&self.settings.0).unwrap_or_default()
    }
}

/// What the leaders have seen in the registries of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageWatch {
    /// The policy in effect. It is `None` during a pause.
    pub policy: Option<UpdatePolicy>,
    /// When it took effect. Earlier scheduled times do not count as missed.
    pub since: Timestamp,
    /// By the name of the service.
    pub candidates: BTreeMap<String, Candidate>,
    /// The last images that failed, in case a tag returns to one.
    pub failed_images: Vec<String>,
    /// The failed and waiting updates before the last one that are still open.
    pub failures: Vec<Tried>,
    /// Why no update is possible.
    pub error: Option<String>,
}

/// The image that a service's tag has moved to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Candidate {
    pub image: String,
    /// The digests of its manifests for the platforms of the nodes.
    pub manifests: Vec<String>,
    pub stage: CandidateStage,
    pub seen_at: Timestamp,
    /// The time of the poll before that.
    pub absent_at: Timestamp,
    /// The number of its direct predecessors that were replaced while they waited.
    pub skipped: u32,
    /// When the first of those was seen, or else `seen_at`.
    pub behind_since: Timestamp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CandidateStage {
    #[default]
    Waiting,
    Due,
    Announced,
    Deployed,
    RolledBack,
    /// Its update has failed, or has a hazard.
    #[serde(other)]
    Refused,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependants_include_indirect_ones_but_no_cycle() {
        let entry = |name: &str, server: &str| {
            let settings = Sensitive(format!(r#"{{"servers": {{"{server}": false}}}}"#));
            (
                name.to_owned(),
                RecipeService {
                    settings,
                    ..RecipeService::default()
                },
            )
        };
        let edges = [
            ("web", "api"),
            ("api", "db"),
            ("db", "twin"),
            ("twin", "db"),
        ];
        let recipe = Recipe {
            services: edges.map(|(own, other)| entry(own, other)).into(),
            ..Recipe::default()
        };

        assert_eq!(Vec::from_iter(recipe.dependants("db")), ["api", "web"]);
        assert!(recipe.dependants("web").is_empty());
    }
}
