//! The route table: every endpoint of the API, with its scope and the permission that it requires.
//!
//! A [`Subject`] in parentheses opens a route to callers that are limited to one stack.

use http::Method;
use shoal_types::object::kind;

use super::{
    alerts, api_access, audit, backups, balance, build, cancel, checks, configs,
    containers::{self, exec, files, inspect, lifecycle, stats, streams, websocket},
    deployment_history, deployments, dry_run, failover, follow, forges, forks, host_paths,
    images::{self, cluster, transfer},
    log_search, logins, maintenance, measure, metrics, migration, named, networks, nodes, one_off,
    overview, plugins, points, port_forward, recovery, registry_auth, retirement, services, stacks,
    swarm, swarm_router, swarm_volumes, system, tasks, team, tokens, traffic, updates, usage,
    variables, volume_snapshots, volumes,
};
use crate::server::{
    access::{
        auth::Permission::{Admin, Deploy, Exec, Inspect, Read},
        subject::Subject,
    },
    backend::Backend,
    error::ApiError,
    events, logs,
    route::{
        Handler, Route,
        Scope::{
            self, Cluster, Container, ExecProcess, Leader, Node, NodeAndCluster, SelectedNode,
            Volume,
        },
    },
};

macro_rules! routes {
    ($($method:ident $path:literal $scope:expr, $permission:ident $(($subject:ident))? => $handler:expr;)*) => {
        vec![$(Route::new(Method::$method, $path, $scope, $permission, $handler)$(.about(Subject::$subject))?),*]
    };
}

fn both<T: 'static>(on_node: impl axum::handler::Handler<T, Backend>) -> Scope {
    NodeAndCluster(Handler::new(on_node))
}

pub(in crate::server) fn routes() -> Vec<Route> {
    // Answers 501, so that a missing Docker feature is not mistaken for a typo.
    let unsupported = |feature: &'static str| move || async move { ApiError::not_yet(feature) };
    routes! {
        GET    "/_ping"                           Node,        Inspect(Shared) => system::ping;
        GET    "/version"                         Node,        Inspect(Shared) => system::version;
        GET    "/info"                            Node,        Inspect(Shared) => system::info;
        GET    "/events"                          Node,        Inspect(Filtered) => events::events;
        GET    "/health"                          Node,        Inspect(Shared) => metrics::health;
        GET    "/metrics"                         Node,        Inspect => metrics::metrics;
        GET    "/whoami"                          Node,        Inspect(Shared) => tokens::whoami;
        GET    "/doctor"                          Node,        Read    => system::doctor;
        GET    "/system/df"                       Node,        Admin   => system::disk_usage;
        POST   "/auth"                            Node,        Admin   => system::login;

        GET    "/containers/json"                 Node,        Inspect(Filtered) => containers::list;
        POST   "/containers/create"               Node,        Admin   => lifecycle::create;
        POST   "/containers/prune"                Node,        Admin   => lifecycle::prune;
        DELETE "/containers/{id}"                 Container,   Admin   => lifecycle::remove;
        DELETE "/containers/{id}/{link}"          Container,   Admin   => lifecycle::unlink;
        GET    "/containers/{id}/json"            Container,   Inspect(Container) => inspect::inspect;
        GET    "/containers/{id}/{link}/json"     Container,   Inspect => inspect::inspect_link;
        GET    "/containers/{id}/stats"           Container,   Inspect(Container) => stats::stats;
        GET    "/containers/{id}/history"         Container,   Read(Container) => usage::container_history;
        GET    "/containers/{id}/logs"            Container,   Read(Container) => logs::container;
        GET    "/containers/{id}/top"             Container,   Read(Container) => lifecycle::top;
        POST   "/containers/{id}/start"           Container,   Admin   => lifecycle::start;
        POST   "/containers/{id}/stop"            Container,   Admin   => lifecycle::stop;
        POST   "/containers/{id}/restart"         Container,   Admin   => lifecycle::restart;
        POST   "/containers/{id}/kill"            Container,   Admin   => lifecycle::kill;
        POST   "/containers/{id}/pause"           Container,   Admin   => lifecycle::pause;
        POST   "/containers/{id}/unpause"         Container,   Admin   => lifecycle::unpause;
        POST   "/containers/{id}/rename"          Container,   Admin   => lifecycle::rename;
        POST   "/containers/{id}/update"          Container,   Admin   => lifecycle::update;
        POST   "/containers/{id}/wait"            Container,   Admin   => lifecycle::wait;
        POST   "/containers/{id}/attach"          Container,   Exec(Container) => streams::attach;
        GET    "/containers/{id}/attach/ws"       Container,   Exec(Container) => websocket::attach;
        POST   "/containers/{id}/resize"          Container,   Exec(Container) => streams::resize;
        GET    "/containers/{id}/changes"         Container,   Exec(Container) => files::changes;
        GET    "/containers/{id}/export"          Container,   Exec(Container) => files::export;
        GET    "/containers/{id}/archive"         Container,   Exec(Container) => files::copy_out;
        HEAD   "/containers/{id}/archive"         Container,   Exec(Container) => files::stat;
        PUT    "/containers/{id}/archive"         Container,   Exec(Container) => files::copy_in;
        POST   "/containers/{id}/exec"            Container,   Exec(Container) => exec::create_exec;
        POST   "/containers/{id}/one-off"     Container, Exec(Container) => one_off::start;
        POST   "/containers/{id}/forward"     Container, Exec(Container) => port_forward::forward;
        POST   "/exec/{id}/start"                 ExecProcess, Exec(ExecProcess) => streams::start_exec;
        POST   "/exec/{id}/resize"                ExecProcess, Exec(ExecProcess) => streams::resize_exec;
        GET    "/exec/{id}/json"                  ExecProcess, Exec(ExecProcess) => exec::inspect_exec;
        POST   "/commit"                          Node,        Admin   => files::commit;

        GET    "/images/json"                     Node,        Inspect => images::list;
        GET    "/images/search"                   Node,        Admin   => images::search;
        POST   "/images/create"                   Node,        Admin   => transfer::create;
        POST   "/images/load"                     Node,        Admin   => transfer::load;
        GET    "/images/get"                      Node,        Admin   => transfer::save_many;
        POST   "/images/prune"                    Node,        Admin   => images::prune;
        DELETE "/images/{*name}"                  Node,        Admin   => images::remove;
        GET    "/images/{*name}/json"             Node,        Inspect => images::inspect;
        GET    "/images/{*name}/history"          Node,        Admin   => images::history;
        GET    "/images/{*name}/attestations"     Node,        Read    => images::attestations;
        GET    "/images/{*name}/get"              Node,        Admin   => transfer::save_one;
        POST   "/images/{*name}/tag"              Node,        Admin   => images::tag;
        POST   "/images/{*name}/push"             Node,        Admin   => transfer::push;
        POST   "/images/{*name}/share"            Node,        Admin   => cluster::share;
        GET    "/distribution/{*name}/json"       Node,        Deploy(Filtered) => transfer::distribution;
        GET    "/project-files"                   Node,        Deploy(Filtered) => images::project_files::find;
        POST   "/project-files"                   Node,        Deploy(Filtered) => images::project_files::store;
        POST   "/project-files/missing"           Node,        Deploy(Filtered) => images::project_files::missing_parts;

        POST   "/build"                           Node,        Admin   => build::classic::build;
        POST   "/build/cancel"                    Node,        Admin   => build::cancel;
        POST   "/build/prune"                     Node,        Admin   => build::prune;
        POST   "/grpc"                            Node,        Deploy(Filtered) => build::grpc;
        POST   "/session"                         Node,        Deploy(Filtered) => build::session;

        GET    "/volumes"                         Node,        Inspect(Filtered) => volumes::list;
        POST   "/volumes/create"                  Node,        Admin   => volumes::create;
        POST   "/volumes/prune"                   Node,        Admin   => volumes::prune;
        GET    "/volumes/{name}"                  Node,        Inspect(Filtered) => volumes::inspect;
        DELETE "/volumes/{name}"                  Node,        Admin   => volumes::remove;
        PUT    "/volumes/{name}"                  Node,        Admin   => unsupported("updating volumes");
        GET    "/volumes/{name}/export"           Volume,      Admin   => volumes::export;
        POST   "/volumes/{name}/import"           Volume,      Admin   => volumes::import;
        POST   "/volumes/{name}/copy"             Volume,      Admin   => volumes::copy;
        POST   "/volumes/{name}/merge"            Volume,      Admin   => volumes::merge;
        POST   "/volumes/{name}/receive"          Volume,      Admin   => migration::receive;
        POST   "/volumes/{name}/set-aside"        Volume,      Admin   => volumes::set_aside;

        GET    "/networks"                both(networks::node::list),    Inspect(Filtered) => networks::swarm::list;
        GET    "/networks/"               both(networks::node::list),    Inspect(Filtered) => networks::swarm::list;
        POST   "/networks/create"         both(networks::node::create),  Deploy(Filtered) => networks::swarm::create;
        POST   "/networks/prune"          both(networks::node::prune),   Admin   => networks::swarm::prune;
        GET    "/networks/{id}"           both(networks::node::inspect), Inspect(Network) => networks::swarm::inspect;
        DELETE "/networks/{id}"           both(networks::node::remove),  Deploy(Network) => networks::swarm::remove;
        POST   "/networks/{id}/connect"   Node,                          Admin   => networks::connect::connect;
        POST   "/networks/{id}/disconnect" Node,                          Admin   => networks::connect::disconnect;

        GET    "/plugins"                         Node,        Admin   => plugins::list;
        GET    "/plugins/privileges"              Node,        Admin   => plugins::privileges;
        POST   "/plugins/pull"                    Node,        Admin   => plugins::pull;
        POST   "/plugins/create"                  Node,        Admin   => plugins::create;
        DELETE "/plugins/{*name}"                 Node,        Admin   => plugins::remove;
        GET    "/plugins/{*name}/json"            Node,        Admin   => plugins::inspect;
        POST   "/plugins/{*name}/enable"          Node,        Admin   => plugins::enable;
        POST   "/plugins/{*name}/disable"         Node,        Admin   => plugins::disable;
        POST   "/plugins/{*name}/set"             Node,        Admin   => plugins::set;
        POST   "/plugins/{*name}/push"            Node,        Admin   => plugins::push;
        POST   "/plugins/{*name}/upgrade"         Node,        Admin   => plugins::upgrade;

        POST   "/swarm/init"        Node,                      Admin            => swarm::init;
        POST   "/swarm/join"        Node,                      Admin            => swarm::join;
        POST   "/swarm/leave"       Node,                      Admin            => swarm::leave;
        POST   "/swarm/unlock"      Node,                      Admin            => swarm::unlock;
        GET    "/swarm"             Cluster,                   Admin            => swarm::inspect;
        GET    "/swarm/unlockkey"   Cluster,                   Admin            => swarm::unlock_key;
        POST   "/swarm/update"      Cluster,                   Admin            => swarm::update;
        POST   "/swarm/reset-clock" Cluster,                   Admin            => swarm::reset_clock;
        POST   "/swarm/recover"     both(recovery::forward),   Admin            => recovery::recover;
        POST   "/swarm/check"       Cluster,                   Deploy(Filtered) => dry_run::check;
        POST   "/host-paths/check"  Node,                      Admin            => host_paths::check;

        GET    "/swarm/deployments"               Cluster,     Deploy(Filtered) => deployments::list;
        GET    "/swarm/deployments/history"       Cluster,     Read(Filtered) => deployment_history::list;
        POST   "/swarm/leases/create"             Cluster,     Deploy(Filtered) => deployments::acquire;
        POST   "/swarm/leases/{id}/renew"         Cluster,     Deploy(Filtered) => deployments::renew;
        POST   "/swarm/leases/{id}/release"       Cluster,     Deploy(Filtered) => deployments::release;
        POST   "/swarm/stacks/{name}/cancel"      Cluster,     Deploy(Filtered) => cancel::cancel;
        POST   "/swarm/stacks/{name}/abort"       Cluster,     Deploy(Filtered) => cancel::abort;

        GET    "/swarm/stacks"                          Cluster,             Inspect(Filtered) => stacks::list;
        GET    "/swarm/stacks/{name}/expiry"            Cluster,             Deploy(Filtered)  => stacks::plan_expiry;
        GET    "/swarm/stacks/{name}/images"            Cluster,             Read(Filtered)    => updates::images;
        GET    "/swarm/stacks/{name}/removal"           Cluster,             Deploy(Filtered)  => stacks::removal;
        POST   "/swarm/stacks/{name}/removal"           Cluster,             Deploy(Filtered)  => stacks::remove;
        GET    "/swarm/stacks/{name}/fork"              Cluster,             Deploy(Filtered)  => forks::status;
        POST   "/swarm/stacks/{name}/fork"              both(backups::slow), Deploy(Filtered)  => forks::create;
        POST   "/swarm/stacks/{name}/fork/renewal"      Cluster,             Deploy(Filtered)  => forks::renew;
        POST   "/swarm/stacks/{name}/checks"            Cluster,             Deploy(Filtered)  => checks::check;
        POST   "/swarm/stacks/{name}/acceptance"        Cluster,             Deploy(Filtered)  => checks::accept;
        GET    "/swarm/image-traits"                    Node,                Deploy(Filtered)  => transfer::traits;
        GET    "/swarm/stacks/{name}/points"            both(backups::slow), Admin             => points::list;
        POST   "/swarm/stacks/{name}/points"            both(backups::slow), Deploy(Filtered)  => points::create;
        GET    "/swarm/stacks/{name}/restore"           Cluster,             Deploy(Filtered)  => points::status;
        POST   "/swarm/stacks/{name}/restore"           both(backups::slow), Admin             => points::restore;
        POST   "/swarm/stacks/{name}/data"              both(backups::slow), Deploy(Filtered)  => points::copy;
        DELETE "/swarm/stacks/{name}/restore"           both(backups::slow), Admin             => points::cancel;
        GET    "/swarm/stacks/{name}/follow"            Cluster,             Read(Filtered)    => follow::status;
        POST   "/swarm/stacks/{name}/follow"            both(backups::slow), Admin             => follow::start;
        DELETE "/swarm/stacks/{name}/follow"            both(backups::slow), Admin             => follow::end;
        POST   "/swarm/stacks/{name}/follow/keys"       both(backups::slow), Admin             => follow::keys;
        POST   "/swarm/stacks/{name}/follow/plan"       both(backups::slow), Admin             => follow::plan;
        POST   "/swarm/stacks/{name}/logins/{registry}" Cluster,             Admin             => registry_auth::log_in;
        DELETE "/swarm/stacks/{name}/logins/{registry}" Cluster,             Admin             => registry_auth::log_out;
        POST   "/swarm/stacks/{name}/sync"              both(backups::slow), Deploy(Filtered)  => follow::sync;
        POST   "/swarm/stacks/{name}/sync/plan"         both(backups::slow), Deploy(Filtered)  => follow::plan_sync;
        GET    "/swarm/stacks/{name}/promotion"         Cluster,             Deploy(Filtered)  => deployments::promotion;
        GET    "/swarm/forges"                          Cluster,             Admin             => forges::list;
        POST   "/swarm/forges"                          both(backups::slow), Admin             => forges::add;
        DELETE "/swarm/forges"                          Cluster,             Admin             => forges::remove;
        GET    "/swarm/variables"                       Cluster,             Deploy(Filtered)  => variables::list;
        POST   "/swarm/variables/check"                 Cluster,             Deploy(Filtered)  => variables::check;
        POST   "/swarm/variables/update"                Cluster,             Deploy(Filtered)  => variables::update;

        GET    "/swarm/volumes"                 Cluster, Inspect => swarm_volumes::list;
        GET    "/swarm/volumes/{name}"          Leader,  Inspect => swarm_volumes::inspect;
        POST   "/swarm/volumes/{name}/move"     Cluster, Admin   => swarm_volumes::start_move;
        POST   "/swarm/volumes/{name}/home"     Cluster, Admin   => swarm_volumes::set_home;
        POST   "/swarm/volumes/{name}/release"  Cluster, Admin   => swarm_volumes::release;
        POST   "/swarm/volumes/{name}/failover" Cluster, Admin   => failover::start;
        POST   "/swarm/volumes/{name}/gather"   Cluster, Admin   => swarm_volumes::gather;

        GET    "/swarm/volumes/{name}/snapshots"            Cluster, Read             => volume_snapshots::list;
        POST   "/swarm/volumes/{name}/snapshots"            Cluster, Deploy(Filtered) => volume_snapshots::create;
        DELETE "/swarm/volumes/{name}/snapshots/{snapshot}" Cluster, Admin            => volume_snapshots::remove;
        GET    "/swarm/volumes/{name}/restore"              Cluster, Read             => volume_snapshots::restore_status;
        POST   "/swarm/volumes/{name}/restore"              Cluster, Admin            => volume_snapshots::restore;
        DELETE "/swarm/volumes/{name}/restore"              Cluster, Admin            => volume_snapshots::cancel_restore;

        GET    "/swarm/problems" Cluster, Inspect(Filtered) => overview::problems;
        GET    "/swarm/overview" Cluster, Inspect(Filtered) => overview::overview;

        GET    "/swarm/routes"        Cluster,      Inspect(Filtered) => swarm_router::routes;
        POST   "/swarm/routes/retry"  Cluster,      Deploy(Filtered)  => swarm_router::retry;
        GET    "/swarm/router"        Cluster,      Inspect(Shared)   => swarm_router::inspect;
        POST   "/swarm/router/update" Cluster,      Admin             => swarm_router::update;
        GET    "/swarm/router/logs"   SelectedNode, Read              => swarm_router::logs;

        POST   "/swarm/stacks/{name}/maintenance" Cluster, Deploy(Filtered) => maintenance::start;
        DELETE "/swarm/stacks/{name}/maintenance" Cluster, Deploy(Filtered) => maintenance::end;
        GET    "/swarm/stacks/{name}/responses"   Cluster, Deploy(Filtered) => traffic::responses;
        GET    "/swarm/stacks/{name}/requests"    Cluster, Read(Filtered)   => measure::requests;
        GET    "/swarm/usage"                     Cluster, Read(Filtered)   => measure::usage;

        GET    "/swarm/alerts"           Cluster, Read  => alerts::list;
        POST   "/swarm/alerts/create"    Cluster, Admin => alerts::create;
        DELETE "/swarm/alerts/{id}"      Cluster, Admin => alerts::remove;
        POST   "/swarm/alerts/{id}/test" Cluster, Admin => alerts::test;

        GET    "/swarm/backups"               Cluster,             Read  => backups::overview;
        POST   "/swarm/backups/prepare"       both(backups::slow), Admin => backups::prepare;
        POST   "/swarm/backups/enable"        both(backups::slow), Admin => backups::enable;
        POST   "/swarm/backups/disable"       Cluster,             Admin => backups::disable;
        POST   "/swarm/backups/rules"         Cluster,             Admin => backups::set_rules;
        POST   "/swarm/backups/run"           Cluster,             Admin => backups::run;
        GET    "/swarm/backups/{name}/list"   both(backups::slow), Admin => backups::list;
        POST   "/swarm/backups/{name}/verify" both(backups::slow), Admin => backups::verify;
        POST   "/swarm/backups/{name}/remove" both(backups::slow), Admin => backups::remove;

        GET    "/audit"                        SelectedNode, Admin           => audit::list;
        GET    "/swarm/tokens"                 Cluster,      Admin           => tokens::list;
        POST   "/swarm/tokens/create"          Cluster,      Admin           => tokens::create;
        DELETE "/swarm/tokens/{id}"            Cluster,      Admin           => tokens::remove;
        POST   "/swarm/tokens/use"             Cluster,      Inspect(Shared) => tokens::record_use;
        POST   "/swarm/login"                  Cluster,      Inspect(Shared) => logins::create;
        DELETE "/swarm/login"                  Cluster,      Inspect(Shared) => logins::end;
        GET    "/swarm/team"                   Cluster,      Admin           => team::inspect;
        POST   "/swarm/team/page"              Cluster,      Admin           => team::set_page;
        DELETE "/swarm/team/page"              Cluster,      Admin           => team::remove_page;
        POST   "/swarm/team/provider"          Cluster,      Admin           => team::set_provider;
        DELETE "/swarm/team/provider"          Cluster,      Admin           => team::remove_provider;
        POST   "/swarm/members/check"          Cluster,      Admin           => team::check;
        POST   "/swarm/members/create"         Cluster,      Admin           => team::add;
        GET    "/swarm/members/{name}/removal" Cluster,      Admin           => team::removal;
        DELETE "/swarm/members/{name}"         Cluster,      Admin           => team::remove;
        GET    "/swarm/api-authority"          Cluster,      Inspect(Shared) => tokens::authority;
        GET    "/swarm/api-access"             Cluster,      Read            => api_access::inspect;
        POST   "/swarm/api-access"             Cluster,      Admin           => api_access::update;

        GET    "/nodes"                           Cluster,     Inspect(Shared) => nodes::list;
        GET    "/nodes/{id}"                      Cluster,     Inspect(Shared) => nodes::inspect;
        DELETE "/nodes/{id}"                      Cluster,     Admin   => nodes::remove;
        POST   "/nodes/{id}/update"               Cluster,     Admin   => nodes::update;
        POST   "/nodes/{id}/retire"     both(retirement::forward), Admin   => retirement::step;
        GET    "/swarm/balance"                   Cluster,     Read    => balance::plan;
        POST   "/tasks/{id}/move"                 Cluster,     Admin   => balance::move_task;

        GET    "/services"                    Cluster,                     Inspect(Filtered) => services::list;
        POST   "/services/create"             both(cluster::forward_spec), Deploy(Filtered)  => services::create;
        GET    "/services/{id}"               Cluster,                     Inspect(Service)  => services::inspect;
        DELETE "/services/{id}"               Cluster,                     Deploy(Service)   => services::remove;
        POST   "/services/{id}/update"        both(cluster::forward_spec), Deploy(Service)   => services::update;
        POST   "/services/{id}/run"           Cluster,                     Deploy(Service)   => services::run;
        POST   "/services/{id}/hold"          Cluster,                     Deploy(Service)   => super::holds::hold;
        DELETE "/services/{id}/hold"          Cluster,                     Deploy(Service)   => super::holds::release;
        POST   "/services/{id}/one-off"       both(one_off::forward),      Exec(Service)     => one_off::create;
        POST   "/services/{id}/registry-auth" Cluster,                     Deploy(Service)   => registry_auth::set;
        GET    "/services/{id}/image-copies"  Cluster,                     Inspect(Service)  => cluster::copies;
        GET    "/services/{id}/usage"         Cluster,                     Inspect(Service)  => usage::service_usage;
        GET    "/services/{id}/history"       Cluster,                     Read(Service)     => usage::service_history;
        GET    "/services/{id}/logs"          both(logs::follow_service),  Read(Service)     => logs::service;
        GET    "/swarm/logs"                  Leader,                      Read(Filtered)    => log_search::search;

        GET    "/tasks"                           Cluster,     Inspect(Filtered) => tasks::list;
        GET    "/tasks/{id}"                      Cluster,     Inspect(Task) => tasks::inspect;
        GET    "/tasks/{id}/logs"       both(logs::follow_task), Read(Task) => logs::task;

        GET    "/secrets"             Cluster, Inspect(Filtered) => named::list::<kind::Secret>;
        POST   "/secrets/create"      Cluster, Deploy(Filtered)  => super::secrets::create;
        GET    "/secrets/{id}"        Cluster, Inspect(Secret)   => named::inspect::<kind::Secret>;
        DELETE "/secrets/{id}"        Cluster, Deploy(Secret)    => named::remove::<kind::Secret>;
        POST   "/secrets/{id}/update" Cluster, Deploy(Secret)    => named::update::<kind::Secret>;

        GET    "/configs"             Cluster, Inspect(Filtered) => configs::list;
        POST   "/configs/create"      Cluster, Deploy(Filtered)  => named::create::<kind::Config>;
        GET    "/configs/{id}"        Cluster, Inspect(Config)   => configs::inspect;
        DELETE "/configs/{id}"        Cluster, Deploy(Config)    => configs::remove;
        POST   "/configs/{id}/update" Cluster, Deploy(Config)    => named::update::<kind::Config>;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_with_a_container_id_is_marked_as_a_container_endpoint() {
        for route in routes() {
            let scope = (
                matches!(route.scope, Container),
                matches!(route.scope, ExecProcess),
            );
            let named = (
                route.path.starts_with("/containers/{id}"),
                route.path.starts_with("/exec/{id}"),
            );
            assert_eq!(scope, named, "{} {}", route.method, route.path);
        }
    }

    #[test]
    fn read_only_users_cannot_call_mutating_endpoints() {
        for route in routes().iter().filter(|route| route.permission <= Read) {
            // These change only the caller's own credential.
            let is_own = matches!(route.path, "/swarm/tokens/use" | "/swarm/login");
            assert!(
                route.method.is_safe() || is_own,
                "{} {}",
                route.method,
                route.path
            );
        }
    }
}
