//! The addresses of the views.
//!
//! Every address is relative and has one segment, so the same links work below any base path.

use std::fmt;

use shoal_api_types::wire::{OverviewQuery, OverviewTable as Table};
use strum::{IntoStaticStr, VariantArray};

use crate::{
    job::Job,
    log_filter::LogFilter,
    query::{self, Fields},
};

/// The number of rows on one page of a list.
pub(crate) const PAGE_ROWS: u64 = 100;
/// The number of rows in each table of the overview. The worst conditions come first.
const OVERVIEW_ROWS: u64 = 10;

/// A view and its parameters. `Display` writes its link.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) view: View,
    /// The stack, service or node of a view that shows one object.
    pub(crate) name: String,
    /// The ID of the task in which a shell runs.
    pub(crate) task: String,
    /// The only service that the form of a variable is for.
    pub(crate) scope: String,
    /// `q`: the text to search for.
    pub(crate) search: String,
    pub(crate) sort: String,
    /// The page number, starting at 0.
    pub(crate) page: u32,
    /// The charts show a day instead of an hour.
    pub(crate) day: bool,
    /// The restore point whose plan is shown.
    pub(crate) point: String,
    /// The job whose form is shown.
    pub(crate) job: Option<Job>,
    /// The variable, revision or deployment of that job, or the ID of an operation.
    pub(crate) item: String,
    pub(crate) logs: LogFilter,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum View {
    #[default]
    #[strum(serialize = "")]
    Overview,
    Problems,
    #[strum(serialize = "projects")]
    Stacks,
    #[strum(serialize = "project")]
    Stack,
    Deployments,
    #[strum(serialize = "restore-points")]
    Points,
    #[strum(serialize = "project-logs")]
    StackLogs,
    Requests,
    Services,
    Service,
    Logs,
    Shell,
    Routes,
    Nodes,
    Node,
    Volumes,
    Runs,
    Events,
    Alerts,
    Team,
    Change,
    Operation,
}

impl View {
    pub(crate) const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    pub(crate) fn path(self) -> &'static str {
        self.into()
    }

    /// Whether the view is a tab of one stack.
    pub(crate) fn is_of_stack(self) -> bool {
        matches!(
            self,
            Self::Stack | Self::Deployments | Self::Points | Self::StackLogs | Self::Requests
        )
    }

    pub(crate) fn has_logs(self) -> bool {
        matches!(self, Self::Logs | Self::StackLogs)
    }

    /// The location of a view that lists objects.
    pub(crate) fn list(self) -> Location {
        self.of("")
    }

    /// The location of a view that shows the object `name`.
    pub(crate) fn of(self, name: &str) -> Location {
        Location {
            view: self,
            name: name.to_owned(),
            ..Location::default()
        }
    }
}

impl Location {
    pub(crate) fn parse(path: &str, fields: &Fields) -> Option<Self> {
        // `shoal team login` prints this short address.
        if path == "cli" {
            return Some(Job::Login.of(""));
        }

        // Releases up to 0.5.0 called a project a stack.
        let path = &path.replacen("stack", "project", 1);
        let location = Self {
            view: *View::ALL.iter().find(|view| view.path() == path)?,
            name: fields.get("name").to_owned(),
            task: fields.get("task").to_owned(),
            scope: fields.get("scope").to_owned(),
            search: fields.get("q").to_owned(),
            sort: fields.get("sort").to_owned(),
            page: fields.get("page").parse().unwrap_or(0),
            day: fields.get("period") == "day",
            point: fields.get("point").to_owned(),
            job: Job::parse(fields.get("job")),
            item: fields.get("item").to_owned(),
            logs: LogFilter::parse(fields),
        };
        let is_complete = match location.view {
            View::Change => location
                .job
                .is_some_and(|job| !job.is_of_project() || !location.name.is_empty()),
            View::Service | View::Logs | View::Node => !location.name.is_empty(),
            View::Shell => !location.name.is_empty() && !location.task.is_empty(),
            view => !view.is_of_stack() || !location.name.is_empty(),
        };
        is_complete.then_some(location)
    }

    /// Returns the view that `url` names, or else the overview. Only such a result is redirected to.
    pub(crate) fn of_url(url: &str) -> Self {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let path = path.rsplit('/').next().unwrap_or("");
        Self::parse(path, &Fields::parse(query)).unwrap_or_default()
    }

    /// Whether `name` is a project.
    pub(crate) fn is_of_project(&self) -> bool {
        match self.view {
            View::Change => self.job.is_some_and(Job::is_of_project),
            View::Operation => !self.name.is_empty(),
            view => view.is_of_stack(),
        }
    }

    /// The request for the rows that the view shows.
    pub(crate) fn overview_query(&self) -> OverviewQuery {
        let mut query = OverviewQuery {
            search: self.search.clone(),
            sort: self.sort.clone(),
            offset: u64::from(self.page) * PAGE_ROWS,
            limit: if self.view == View::Overview {
                OVERVIEW_ROWS
            } else {
                PAGE_ROWS
            },
            details: matches!(self.view, View::Overview | View::Stacks) || self.is_of_project(),
            ..OverviewQuery::default()
        };
        match self.view {
            _ if self.is_of_project() => query.stack.clone_from(&self.name),
            View::Service | View::Logs | View::Shell => query.service.clone_from(&self.name),
            View::Node => query.node.clone_from(&self.name),
            _ => {}
        }
        match self.view {
            View::Shell => query.search.clone_from(&self.task),
            // The events view needs the hostnames of all nodes, and filters the events itself.
            View::Events => (query.search, query.limit) = (String::new(), 1000),
            _ => {}
        }
        let tables: &[Table] = match self.view {
            View::Overview => &[
                Table::Stacks,
                Table::Services,
                Table::Problems,
                Table::Nodes,
            ],
            View::Problems => &[Table::Problems],
            View::Stacks => &[Table::Stacks],
            View::Stack => &[
                Table::Services,
                Table::Stacks,
                Table::Problems,
                Table::Routes,
                Table::Volumes,
            ],
            View::Deployments | View::Points | View::StackLogs | View::Requests => {
                &[Table::Services, Table::Stacks]
            }
            View::Services | View::Logs => &[Table::Services],
            View::Service => &[
                Table::Tasks,
                Table::Services,
                Table::Problems,
                Table::Routes,
                Table::Volumes,
                Table::Runs,
            ],
            View::Shell => &[Table::Tasks, Table::Services],
            View::Routes => &[Table::Routes],
            View::Nodes | View::Events => &[Table::Nodes],
            View::Node => &[Table::Tasks, Table::Nodes, Table::Problems],
            View::Volumes => &[Table::Volumes],
            View::Change | View::Operation if self.is_of_project() => {
                &[Table::Services, Table::Stacks]
            }
            View::Alerts | View::Team | View::Change | View::Operation => &[],
            View::Runs => &[Table::Runs, Table::Schedules],
        };
        query.tables = tables.to_vec();
        query
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = match self.view {
            View::Overview => "./",
            view => view.path(),
        };
        let page = self.page.to_string();
        let fields = [
            ("job", self.job.map_or("", |job| job.about().name)),
            ("name", self.name.as_str()),
            ("item", &self.item),
            ("scope", &self.scope),
            ("task", &self.task),
            ("q", &self.search),
            ("sort", &self.sort),
            ("page", if self.page == 0 { "" } else { &page }),
            ("point", &self.point),
            ("period", if self.day { "day" } else { "" }),
        ];
        query::write(f, path, &[&fields[..], &self.logs.fields()[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_its_location_whatever_the_names_contain() {
        let name = "../a&b=c#\"<é> +%41";
        for &view in View::ALL {
            let location = Location {
                task: name.into(),
                search: name.into(),
                page: 3,
                job: Some(Job::Stop),
                item: name.into(),
                day: true,
                logs: LogFilter {
                    grep: name.into(),
                    ..LogFilter::default()
                },
                ..view.of(name)
            };
            let link = location.to_string();
            let link = link.trim_start_matches("./");
            assert!(!link.contains(['/', '#', '"', '<', ' ']), "{link}");
            let (path, query) = link.split_once('?').unwrap();
            assert_eq!(Location::parse(path, &Fields::parse(query)), Some(location));
        }
        assert_eq!(Location::parse("service", &Fields::default()), None);
        assert_eq!(
            Location::of_url("/ui/stack-logs?name=a"),
            View::StackLogs.of("a")
        );
    }
}
