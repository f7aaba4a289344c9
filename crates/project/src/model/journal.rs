//! Describes a deployment for the stack's history.

use std::cmp::Reverse;

use shoal_api_types::{
    client::DataKind,
    wire::{DataEntry, DeploymentCommit, DeploymentDetails, Service},
};

use super::step::{Plan, Step};

/// What has started a deployment.
#[derive(Clone, Default)]
pub struct Origin {
    pub commit: Option<DeploymentCommit>,
    pub cause: String,
    /// The deployment of another project whose images it takes, or empty.
    pub promoted_from: String,
    pub recipe: Option<shoal_api_types::wire::Recipe>,
    /// The data that it detaches or carries over.
    pub data: Vec<DataEntry>,
    /// The value of `--expires` in the API's form, or 0.
    pub lifetime: i64,
}

impl Origin {
    /// For a deployment without the project's source. It keeps the commit of the live one.
    pub fn caused_by(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            ..Self::default()
        }
    }

    pub fn details(&self, plan: &Plan, mask: &Mask) -> DeploymentDetails {
        let mut lines = plan.lines();
        lines.retain(|line| !plan.notes.contains(line));
        DeploymentDetails {
            commit: self.commit.clone(),
            cause: self.cause.clone(),
            promoted_from: self.promoted_from.clone(),
            is_rehearsal: false,
            data: self.data.clone(),
            changes: lines.iter().map(|line| mask.change(line)).collect(),
        }
    }
}

/// Replaces the values of the services' variables and secrets with `${NAME}`.
pub struct Mask(Vec<(String, String)>);

impl Mask {
    pub fn of(plan: &Plan, existing: &[Service]) -> Self {
        let submitted = plan.steps.iter().filter_map(|step| match step {
            Step::Submit(submission) => Some(&submission.spec),
            _ => None,
        });
        let specs = submitted.chain(existing.iter().map(|service| &service.spec));
        let containers = specs.filter_map(|spec| spec.task_template.container_spec.as_ref());
        let secrets = plan.steps.iter().filter_map(|step| match step {
            Step::Store(DataKind::Secret, spec, _) => Some(format!(
                "secret:{}={}",
                spec.name,
                str::from_utf8(&spec.data).ok()?.trim()
            )),
            _ => None,
        });
        let secrets: Vec<String> = secrets.collect();

        let variables = containers.flat_map(|container| &container.env);
        Self::new(variables.chain(&secrets).map(String::as_str))
    }

    /// For a client that has no plan. It hides the values that its role may read in `services`.
    pub(crate) fn of_services(services: &[Service]) -> Self {
        Self::of(&Plan::default(), services)
    }

    fn new<'a>(variables: impl Iterator<Item = &'a str>) -> Self {
        // Short values, such as `1` or `postgres`, also occur in unrelated text.
        let is_hidden = |(name, value): &(&str, &str)| {
            let is_credential = has_word(name, &["pass", "secret", "token", "key"]);
            value.len() >= if is_credential { 6 } else { 12 }
        };
        let pairs = variables
            .filter_map(|entry| entry.split_once('='))
            .filter(is_hidden);
        let mut pairs: Vec<_> = pairs
            .map(|(name, value)| (value.to_owned(), format!("${{{name}}}")))
            .collect();
        pairs.sort_by_key(|(value, _)| Reverse(value.len()));
        Self(pairs)
    }

    pub fn text(&self, text: &str) -> String {
        let text = self.0.iter().fold(text.to_owned(), |text, (value, name)| {
            text.replace(value, name)
        });
        // The client does not know the values that the cluster stores, such as a database's URL.
        text.split_inclusive(char::is_whitespace)
            .map(without_password)
            .collect()
    }

    /// Commands and options may hold interpolated values that no service has as a variable.
    fn change(&self, line: &str) -> String {
        const FREE_TEXT: [&str; 6] = ["command", "args", "entrypoint", "test", "options", "label"];
        if let Some((before, _)) = line.split_once("driver_opts") {
            return format!("{before}driver_opts: changed");
        }
        match line.split_once(": ") {
            Some((key, _)) if has_word(key, &FREE_TEXT) => format!("{key}: changed"),
            Some((key, value)) if !has_word(key, &["image", "route"]) => {
                format!("{key}: {}", self.text(value))
            }
            _ => line.to_owned(),
        }
    }
}

fn without_password(word: &str) -> String {
    let masked = || {
        let (scheme, rest) = word.split_once("://")?;
        let (credentials, host) = rest.rsplit_once('@')?;
        let (user, _) = credentials.split_once(':')?;
        Some(format!("{scheme}://{user}:***@{host}"))
    };
    masked().unwrap_or_else(|| word.to_owned())
}

fn has_word(text: &str, words: &[&str]) -> bool {
    let text = text.to_lowercase();
    words.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_history_gets_no_values_of_variables() {
        let variables = ["DB_PASSWORD=hunter2", "URL=db://app:hunter2@db", "DEBUG=1"];
        let mask = Mask::new(variables.into_iter());

        assert_eq!(
            mask.text("1 try at db://app:hunter2@db with hunter2"),
            "1 try at ${URL} with ${DB_PASSWORD}"
        );
        assert_eq!(mask.text("at db://a:b@c now"), "at db://a:***@c now");
        for (line, stored) in [
            ("Update service web", "Update service web"),
            ("  command: a -> a --password other", "  command: changed"),
            ("  user: a -> hunter2", "  user: a -> ${DB_PASSWORD}"),
            ("  image: web:1 -> web:2", "  image: web:1 -> web:2"),
        ] {
            assert_eq!(mask.change(line), stored);
        }
    }
}
