//! Sets the service labels that the cluster acts on.
//!
//! Swarm reads options from `deploy.labels`. A file for Compose has them under `labels`, which
//! belong to the container. They are copied, not moved, so that no task is replaced.

use std::collections::BTreeMap;

use shoal_api_types::{
    convert::{
        options,
        traefik::{self, project::Member},
    },
    wire::Map,
};
use shoal_compose::{Loaded, Service};
use shoal_types::{metadata, spec::Route};

use super::traefik::completed;
use crate::model::{
    existing::{Cluster, Existing},
    stack::Stack,
};

pub fn apply(loaded: &mut Loaded, cluster: Cluster) {
    let members = members(loaded, cluster);
    let services = &mut loaded.project.services.0;
    let has_own_traefik = services.values().any(is_traefik);

    for (name, service) in services {
        copy_options(service);
        for warning in options::warnings(&service.deploy.labels) {
            loaded
                .report
                .notices
                .push(format!("WARNING: {name}: {warning}"));
        }
        let label = service.deploy.labels.entry(options::COMPOSE.to_owned());
        label.or_insert_with(|| "true".to_owned());

        if has_own_traefik || has_routes(service) {
            continue;
        }
        let member = members.get(name);
        if let Some(member) = member {
            loaded.report.plan_notes.extend_from_slice(&member.notes);
            if let Some(fault) = &member.fault
                && traefik::has_any(&service.deploy.labels)
            {
                loaded
                    .report
                    .problem(&["services", name.as_str(), "deploy", "labels"], fault);
            }
        }
        if let Some(reason) = copy_traefik_labels(service, member, cluster) {
            let note = format!("The Traefik labels of {name} create no route: {reason}");
            loaded.report.plan_notes.push(note);
        }
    }
}

/// Returns the services with their completed Traefik labels, if the cluster serves those.
fn members(loaded: &Loaded, cluster: Cluster) -> BTreeMap<String, Member> {
    if cluster.reads_traefik_labels {
        completed(loaded, written_labels)
    } else {
        BTreeMap::new()
    }
}

/// Returns the labels among which the file has Traefik's.
fn written_labels(service: &Service) -> &Map {
    if traefik::has_any(&service.deploy.labels) {
        &service.deploy.labels
    } else {
        &service.labels
    }
}

/// Refuses invalid Traefik labels that would remove the routes of a deployed service. Other
/// services get only a note from [`apply`], because release 0.3.0 deploys their files.
pub(crate) fn protect_routes(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    existing: &Existing,
    cluster: Cluster,
) {
    let services = &loaded.project.services.0;
    if !cluster.reads_traefik_labels || services.values().any(is_traefik) {
        return;
    }

    let members = members(loaded, cluster);
    for (name, service) in services {
        let full_name = stack.scope(name);
        if let Some(current) = existing.service(&full_name)
            && let Some(error) =
                error_that_removes_routes(service, members.get(name), &current.spec.labels)
        {
            loaded
                .report
                .problem(&["services", name.as_str(), "labels"], error);
        }
    }
}

fn error_that_removes_routes(
    service: &Service,
    member: Option<&Member>,
    deployed: &Map,
) -> Option<String> {
    let is_served = traefik::routes(deployed).is_ok_and(|routes| !routes.is_empty());
    if !is_served || has_routes(service) || traefik::has_any(&service.deploy.labels) {
        return None;
    }

    routes_of(service, member).err()
}

/// Returns the routes of the service's Traefik labels, or the reason why the cluster cannot serve them.
fn routes_of(service: &Service, member: Option<&Member>) -> Result<Vec<Route>, String> {
    let routes = match member {
        Some(Member {
            fault: Some(fault), ..
        }) => return Err(fault.clone()),
        Some(member) => traefik::routes(&member.labels),
        None => traefik::routes(&service.labels),
    };
    routes.map_err(|error| error.to_string())
}

/// Copies Shoal's options. A value under `deploy.labels` wins, and so does `x-routes`.
fn copy_options(service: &mut Service) {
    let has_routes = has_routes(service);
    let mut found = service.labels.clone();
    found.retain(|label, _| label.starts_with(options::PREFIX) && label != metadata::LABEL);
    for (label, _) in options::route_labels(&service.labels).filter(|_| has_routes) {
        found.remove(label);
    }

    let deploy = &mut service.deploy;
    found.append(&mut deploy.labels);
    deploy.labels = found;

    // Only a job can have a schedule.
    if deploy.mode.is_empty() && deploy.labels.contains_key(options::SCHEDULE) {
        "replicated-job".clone_into(&mut deploy.mode);
    }
}

/// Copies Traefik's labels if the router will serve them, and otherwise returns the reason.
fn copy_traefik_labels(
    service: &mut Service,
    member: Option<&Member>,
    cluster: Cluster,
) -> Option<String> {
    let mut labels = member
        .map_or_else(|| written_labels(service), |member| &member.labels)
        .clone();
    labels.retain(|label, _| label.to_ascii_lowercase().starts_with("traefik."));
    if traefik::has_any(&service.deploy.labels) {
        service.deploy.labels.append(&mut labels);
        return None;
    }

    match routes_of(service, member) {
        Ok(routes) if routes.is_empty() => None,
        _ if !cluster.reads_traefik_labels => Some(
            "use x-routes, or enable them with shoal router update --traefik-labels".to_owned(),
        ),
        Err(error) => Some(error),
        Ok(_) => {
            service.deploy.labels.append(&mut labels);
            None
        }
    }
}

pub(crate) fn has_routes(service: &Service) -> bool {
    let mut labels = options::route_labels(&service.deploy.labels);
    service.routes != Default::default() || labels.next().is_some()
}

/// Returns whether the service reads Traefik's labels itself. A built image has any name, so a
/// server with the API socket counts too.
fn is_traefik(service: &Service) -> bool {
    let mut mounts = service.volumes.0.iter();
    let has_socket = mounts.any(|mount| mount.source.ends_with("/docker.sock"));
    let name = service.image.rsplit('/').next().unwrap_or_default();
    name.split([':', '@']).next() == Some("traefik") || (has_socket && !service.ports.0.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{desired, load, spec};

    const SITE: &str = "
  web:
    image: traefik/whoami
    labels:
      traefik.http.routers.web.rule: Host(`web.test`)
      traefik.http.services.web.loadbalancer.server.port: 80
";

    fn applied(services: &str, reads_traefik_labels: bool) -> Loaded {
        let (_root, mut loaded) = load(&[("compose.yaml", &format!("services:{services}"))]);
        let cluster = Cluster {
            reads_traefik_labels,
            ..Cluster::default()
        };
        apply(&mut loaded, cluster);
        loaded
    }

    #[test]
    fn options_under_labels_apply_unless_deploy_labels_set_them() {
        let services = "
  backup:
    image: x
    labels: {shoal.schedule: '@daily', shoal.volumes: any, team: shop}
    deploy: {labels: {shoal.volumes: stay}}
  web: {image: x, labels: {shoal.route: 'web.test:80'}}
";
        let desired = desired(&mut applied(services, false));

        let backup = spec(&desired, "s_backup");
        assert!(backup.mode.is_job());
        assert_eq!(backup.labels[options::SCHEDULE], "@daily");
        assert_eq!(backup.labels[options::VOLUMES], "stay");
        assert!(!backup.labels.contains_key("team"));
        assert_eq!(desired.routes().collect::<Vec<_>>(), ["web.test:80"]);
    }

    #[test]
    fn traefik_labels_create_a_route_or_the_plan_says_why_not() {
        let unsupported = "      traefik.http.routers.web.middlewares: login\n";
        for (more, is_enabled, has_route, note) in [
            ("", true, true, ""),
            ("", false, false, "--traefik-labels"),
            (unsupported, true, false, "login"),
            ("  proxy: {image: 'traefik:v3'}\n", true, false, ""),
        ] {
            let loaded = applied(&format!("{SITE}{more}"), is_enabled);

            let labels = &loaded.project.services.0["web"].deploy.labels;
            assert_eq!(traefik::has_any(labels), has_route, "{more}");
            let notes = loaded.report.plan_notes.concat();
            assert_eq!(notes.is_empty(), note.is_empty(), "{notes}");
            assert!(notes.contains(note), "{notes}");
        }
    }

    #[test]
    fn an_invalid_traefik_label_is_an_error_if_the_service_has_routes() {
        let web = |services: &str| applied(services, true).project.services.0["web"].clone();
        let deployed = web(SITE).deploy.labels;
        let invalid = format!("{SITE}      traefik.http.routers.web.middlewares: login\n");

        let error = error_that_removes_routes(&web(&invalid), None, &deployed).unwrap();
        assert!(error.contains("login"), "{error}");
        assert_eq!(
            error_that_removes_routes(&web(&invalid), None, &Map::new()),
            None
        );

        let replaced = format!("{invalid}    x-routes: ['web.test:80']\n");
        for services in [SITE, replaced.as_str(), " {web: {image: x}}"] {
            assert_eq!(
                error_that_removes_routes(&web(services), None, &deployed),
                None
            );
        }
    }

    const LOGIN: &str = "
  app:
    image: x
    labels:
      traefik.http.routers.app.rule: Host(`app.test`)
      traefik.http.routers.app.middlewares: sso@docker
  login:
    image: x
    container_name: portal
    expose: [9000]
    labels:
      traefik.http.routers.login.rule: Host(`app.test`) && PathPrefix(`/sso/`)
      traefik.http.middlewares.sso.forwardAuth.address: http://login:9000/sso/auth
";

    fn route_of(name: &str, services: &str) -> Option<Route> {
        let labels = &applied(services, true).project.services.0[name]
            .deploy
            .labels;
        let mut route = traefik::routes(labels).unwrap().pop()?;
        route.name.clear();
        Some(route)
    }

    #[test]
    fn a_service_uses_the_middleware_of_its_login_service() {
        for (from, to, port) in [
            ("@docker", "@swarm", 80),
            ("sso@docker", "SSO", 80),
            ("//login", "//portal", 80),
            ("http://login:9000", "https://app.test", 80),
            ("expose: [9000]", "expose: []", 80),
            ("  app:\n", "  app:\n    expose: [53/udp, 82, 81/tcp]\n", 81),
            ("  app:\n", "  app:\n    ports: ['8000:83']\n", 83),
        ] {
            let services = LOGIN.replace(from, to);

            let app = format!("http://app.test:{port},forward-auth=login:9000/sso/auth");
            for (name, route) in [("app", app.as_str()), ("login", "http://app.test/sso:9000")] {
                let route = Route::parse("", route).unwrap();
                assert_eq!(route_of(name, &services), Some(route), "{to}");
            }
        }
    }

    #[test]
    fn a_service_has_no_route_if_its_login_is_uncertain() {
        let rival = "  other: {image: x, labels: {traefik.http.middlewares.sso.compress: 'true'}}\n  app:\n";
        for (from, to) in [
            ("@docker", "@file"),
            ("  app:\n", rival),
            ("/sso/auth\n", "/sso/auth\n      traefik.enable: 'false'\n"),
            ("http://login:9000", "https://other.test"),
            // The application would admit its own requests.
            ("http://login:9000/sso", "https://app.test"),
            // No port is guessed for a public route.
            ("middlewares: sso@docker", "entrypoints: web"),
        ] {
            assert_eq!(route_of("app", &LOGIN.replace(from, to)), None, "{to}");
        }
    }

    #[test]
    fn a_public_login_url_never_resolves_to_an_application() {
        let services = LOGIN.replace("http://login:9000", "https://app.test");
        let notes = applied(&services, true).report.plan_notes.concat();
        assert!(
            notes.contains("resolves to http://login:9000/sso/auth"),
            "{notes}"
        );

        for rival in [
            "x-routes: ['app.test/sso/auth:80']",
            "labels: {shoal.route: 'http://app.test/sso/auth:80'}",
            "labels: {traefik.http.routers.r.rule: 'Host(`app.test`) && Path(`/sso/auth`)'}",
        ] {
            let services = format!("{services}  real: {{image: x, {rival}}}\n");
            assert_eq!(route_of("app", &services), None, "{rival}");
        }

        let whole_host = LOGIN.replace("app.test`) && PathPrefix(`/sso/", "web.test");
        for (url, has_route) in [
            ("https://web.test/sso/auth", false),
            ("https://web.test/", true),
        ] {
            let services = whole_host.replace("http://login:9000/sso/auth", url);
            assert_eq!(route_of("app", &services).is_some(), has_route, "{url}");
        }
    }

    #[test]
    fn a_login_page_cannot_come_from_another_service() {
        for (owner, has_route) in [("login", true), ("web@docker", false)] {
            let mut services = LOGIN.replace("sso@docker", "page,sso");
            for field in ["status: '401'", "query: /in", &format!("service: {owner}")] {
                services.extend(["      traefik.http.middlewares.page.errors.", field, "\n"]);
            }
            services.push_str(SITE);

            assert_eq!(route_of("app", &services).is_some(), has_route, "{owner}");
        }
    }

    #[test]
    fn a_variable_may_hold_a_template_of_the_application() {
        let services = " {a: {image: x, environment: ['FILE=dump.{{ .Extension }}']}}";
        let desired = desired(&mut applied(services, false));

        let mut spec = spec(&desired, "s_a").clone();
        assert_eq!(spec.container_mut().env, ["FILE=dump.{{ .Extension }}"]);

        spec.labels.remove(options::COMPOSE);
        assert!(shoal_api_types::convert::kept_spec(&spec).is_err());
    }
}
