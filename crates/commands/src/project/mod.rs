//! `shoal project …`: the daily jobs on a deployed project, with its short service names.

mod adjust;
mod check;
mod cluster;
mod copy_data;
mod dismiss;
pub(crate) mod env;
mod exec;
pub(crate) mod follow;
pub(crate) mod fork;
mod fork_route;
mod forward;
pub(crate) mod hints;
mod history;
mod list;
mod logs;
pub(crate) mod maintenance;
mod outdated;
mod ps;
mod remove;
pub(crate) mod rename;
mod requests;
pub(crate) mod restore;
mod run;
pub(crate) mod selection;
mod similar;
mod usage;

use clap::{Args, Subcommand};
use shoal_api_types::wire::{Service, Variable};
use shoal_project::model::{stack::Stack, survey::held_activity};
use shoal_types::object::project::Action;

use crate::{
    error::{CliError, Result},
    login,
    session::Session,
    spelling::nearest,
    stack::compose::{self, Loaded, Sources},
};

#[derive(Debug, Args)]
pub(crate) struct ProjectArgs {
    /// The name of the stack, which [`selection`] sets before the daemon is chosen.
    #[arg(skip)]
    name: String,
    #[arg(skip)]
    sources: Box<Sources>,
    #[arg(skip)]
    is_named_after_directory: bool,
    /// The environment from which the name was derived.
    #[arg(skip)]
    environment: Option<String>,
    #[command(subcommand)]
    command: ProjectCommand,
}

#[derive(Debug, Subcommand)]
enum ProjectCommand {
    /// Show the ports, pages and data of each service, and what no longer works
    Check(check::CheckArgs),
    /// Replace a project's data with a prepared copy of another project's
    CopyData(copy_data::CopyDataArgs),
    /// Manage the variables that the cluster stores for the project
    Env(env::EnvArgs),
    /// Make an isolated, expiring copy of the project with its data
    Fork(fork::ForkArgs),
    /// Deploy each new commit of a Git repository, or show what the project follows
    Follow(Box<follow::FollowArgs>),
    /// Check the followed repository now, and wait for the deployment
    Sync(follow::sync::SyncArgs),
    /// Stop following the Git repository
    Unfollow,
    /// Store a registry login in the cluster, for the project's pulls and builds
    #[command(mut_arg("password", |arg| arg.short(None)))]
    Login(login::LoginArgs),
    /// Delete a stored registry login
    Logout {
        #[arg(value_name = "SERVER")]
        server: Option<String>,
    },
    /// Forward local ports to a service
    Forward(forward::ForwardArgs),
    /// Run a one-off command in a new container of a service
    Run(run::RunArgs),
    /// Run a command in a running task of a service
    Exec(exec::ExecArgs),
    /// List the projects of the cluster
    #[command(visible_alias = "list")]
    Ls(list::ListArgs),
    /// List the images whose tags have moved in their registries
    Outdated(outdated::OutdatedArgs),
    /// List the project's tasks on all nodes
    Ps(ps::PsArgs),
    /// Give the project another name, with its data
    Rename(rename::RenameArgs),
    /// Replace the tasks of services with a rolling update
    Restart(adjust::RestartArgs),
    /// Return the data, services, variables and secrets to one earlier moment
    Restore(restore::RestoreArgs),
    /// Remove the project from every node
    #[command(visible_alias = "down")]
    Rm(remove::RemoveArgs),
    /// Set the number of replicas until the next deployment
    Scale(adjust::ScaleArgs),
    /// Stop all services, and keep their data and history
    Stop(adjust::StopArgs),
    /// Start a stopped project
    Start(adjust::Flags),
    /// List the deployments and other events, or show the changes and migration output of one
    History(history::HistoryArgs),
    /// Show or search the logs of all services, merged by time
    Logs(logs::LogsArgs),
    /// Show the number, errors and times of the requests for each path
    Requests(requests::RequestsArgs),
    /// Show the CPU, memory, disk, backups, traffic and requests of each project
    Usage(usage::UsageArgs),
    /// Turn the maintenance page on or off
    Maintenance(maintenance::MaintenanceArgs),
}

impl ProjectCommand {
    fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Ls(_)
                | Self::Outdated(_)
                | Self::Ps(_)
                | Self::History(_)
                | Self::Logs(_)
                | Self::Requests(_)
                | Self::Usage(_)
        )
    }
}

pub(crate) async fn run(session: &Session, args: ProjectArgs) -> Result {
    let name = args.name;
    let scoped = &session.for_stack(&name);
    if let Some(environment) = &args.environment
        && !args.command.is_read_only()
    {
        Box::pin(selection::check_environment(scoped, &name, environment)).await?;
    }

    let project = &Project {
        session: scoped,
        name,
        sources: &args.sources,
        is_named_after_directory: args.is_named_after_directory,
    };
    let result = match &args.command {
        ProjectCommand::Ls(args) => return Box::pin(list::run(session, args)).await,
        ProjectCommand::Check(args) => Box::pin(check::run(project, args)).await,
        ProjectCommand::CopyData(args) => Box::pin(copy_data::run(project, args)).await,
        ProjectCommand::Env(args) => Box::pin(env::run(project, args)).await,
        ProjectCommand::Fork(args) => Box::pin(fork::run(project, args)).await,
        ProjectCommand::Follow(args) => Box::pin(follow::run(project, args)).await,
        ProjectCommand::Sync(args) => Box::pin(follow::sync::run(project, args)).await,
        ProjectCommand::Unfollow => Box::pin(follow::unfollow(project)).await,
        ProjectCommand::Login(args) => {
            Box::pin(login::for_project(scoped, &project.name, args.clone())).await
        }
        ProjectCommand::Logout { server } => {
            Box::pin(login::logout_project(
                scoped,
                &project.name,
                server.as_deref(),
            ))
            .await
        }
        ProjectCommand::Forward(args) => Box::pin(forward::run(project, args)).await,
        ProjectCommand::Run(args) => Box::pin(run::run(project, args)).await,
        ProjectCommand::Exec(args) => Box::pin(exec::run(project, args)).await,
        ProjectCommand::Outdated(args) => Box::pin(outdated::run(project, args)).await,
        ProjectCommand::Ps(args) => Box::pin(ps::run(project, args)).await,
        ProjectCommand::Rename(args) => Box::pin(rename::run(project, args)).await,
        ProjectCommand::Restart(args) => Box::pin(adjust::restart(project, args)).await,
        ProjectCommand::Restore(args) => Box::pin(restore::run(project, args)).await,
        ProjectCommand::Rm(args) => Box::pin(remove::run(project, args)).await,
        ProjectCommand::Scale(args) => Box::pin(adjust::scale(project, args)).await,
        ProjectCommand::Stop(args) => Box::pin(adjust::stop(project, args)).await,
        ProjectCommand::Start(flags) => Box::pin(adjust::start(project, flags)).await,
        ProjectCommand::History(args) if args.all => {
            return Box::pin(history::run_for_all(session, args)).await;
        }
        ProjectCommand::History(args) => Box::pin(history::run(project, args)).await,
        ProjectCommand::Logs(args) => Box::pin(logs::run(project, args)).await,
        ProjectCommand::Requests(args) => Box::pin(requests::run(project, args)).await,
        ProjectCommand::Usage(args) => {
            let session = if args.is_of_all { session } else { scoped };
            return Box::pin(usage::run(session, &project.name, args)).await;
        }
        ProjectCommand::Maintenance(args) => Box::pin(maintenance::run(project, args)).await,
    };
    match result {
        Err(error) => Err(similar::explain(project, error).await),
        done => done,
    }
}

/// The stack that a command works on.
pub(crate) struct Project<'a> {
    pub(crate) session: &'a Session,
    pub(crate) name: String,
    /// The project's files, which may not exist.
    sources: &'a Sources,
    /// Neither a flag nor the files have set the name.
    is_named_after_directory: bool,
}

impl Project<'_> {
    pub(crate) fn stack(&self) -> Stack<'_> {
        Stack(&self.name)
    }

    /// Loads the services of all profiles as the stack `name`, with the `stored` variables.
    fn load(&self, name: &str, stored: Vec<Variable>) -> Result<Loaded> {
        let mut sources = self.sources.clone().with_all_profiles();
        (sources.is_quiet, sources.stored) = (true, stored);
        compose::load_project(&sources, Some(name))
    }

    /// Returns the stack's services, sorted by name. Fails if there are none.
    pub(crate) async fn services(&self) -> Result<Vec<Service>> {
        let filters = self.stack().filters();
        let mut services = self.session.api.services(&filters, true).await?;
        if services.is_empty() {
            return Err(self.not_deployed());
        }
        // A command must not run on outdated or incomplete data. A stopped project has neither.
        if services.iter().any(Service::is_held) {
            let all = self
                .session
                .api
                .services(&Default::default(), false)
                .await?;
            held_activity(&self.name, &all)
                .check(&self.name, Action::Deploy)
                .map_err(CliError::Message)?;
        }

        services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        Ok(services)
    }

    /// Returns the service that the Compose file calls `short`.
    /// The full name is accepted too.
    pub(crate) fn find<'s>(&self, services: &'s [Service], short: &str) -> Result<&'s Service> {
        let named = |name: &str| services.iter().find(|service| service.spec.name == name);
        // A deployment replaces the dots in a name.
        let scoped = self.stack().scope(&short.replace('.', "-"));
        if let Some(service) = named(&scoped).or_else(|| named(short)) {
            return Ok(service);
        }

        let names: Vec<&str> = services
            .iter()
            .map(|service| self.short_name(&service.spec.name))
            .collect();
        let hint = match nearest(short, names.iter().copied()) {
            Some(near) => format!("Did you mean {near}?"),
            None => format!("Its services are: {}", names.join(", ")),
        };
        Err(CliError::message(format!(
            "project {} has no service {short:?}\n{hint}",
            self.name
        )))
    }

    /// Returns the services `names`, each once, or all services if there are no names.
    fn select<'s>(&self, services: &'s [Service], names: &[String]) -> Result<Vec<&'s Service>> {
        let mut ids = Vec::new();
        for name in names {
            ids.push(&self.find(services, name)?.id);
        }
        Ok(services
            .iter()
            .filter(|service| ids.is_empty() || ids.contains(&&service.id))
            .collect())
    }

    /// Removes the stack's prefix from the name of one of its objects.
    pub(crate) fn short_name<'n>(&self, name: &'n str) -> &'n str {
        self.stack().short_name(name)
    }

    pub(crate) fn not_deployed(&self) -> CliError {
        let message = format!(
            "project {} is not deployed on {}: run shoal deploy, or select another project with --env or --project-name",
            self.name,
            self.session.api.endpoint()
        );
        CliError::not_found("stack", &self.name, message)
    }
}
