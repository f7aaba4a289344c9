//! Sets the service labels that the cluster acts on.
//!
//! Swarm reads options from `deploy.labels`. A file for Compose has them under `labels`, which
//! belong to the container. They are copied, not moved, so that no task is replaced.

use shoal_api_types::{
    convert::{options, traefik},
    wire::Map,
};

use super::defaults::Cluster;
use crate::stack::{
    compose::{Loaded, Service},
    convert::Stack,
    plan::Existing,
};

pub(super) fn apply(loaded: &mut Loaded, cluster: Cluster) {
    let services = &mut loaded.project.services.0;
    let has_own_traefik = services.values().any(is_traefik);

    for (name, service) in services {
        copy_options(service);
        if cluster.supports_projects {
            let label = service.deploy.labels.entry(options::COMPOSE.to_owned());
            label.or_insert_with(|| "true".to_owned());
        }

        if !has_own_traefik && let Some(reason) = copy_traefik_labels(service, cluster) {
            let note = format!("The Traefik labels of {name} create no route: {reason}");
            loaded.report.plan_notes.push(note);
        }
    }
}

/// Refuses invalid Traefik labels that would remove the routes of a deployed service. Other
/// services get only a note from [`apply`], because release 0.3.0 deploys their files.
pub(super) fn protect_routes(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    existing: &Existing,
    cluster: Cluster,
) {
    let services = &loaded.project.services.0;
    if !cluster.reads_traefik_labels || services.values().any(is_traefik) {
        return;
    }

    for (name, service) in services {
        let full_name = stack.scope(name);
        if let Some(current) = existing.service(&full_name)
            && let Some(error) = error_that_removes_routes(service, &current.spec.labels)
        {
            loaded
                .report
                .problem(&["services", name.as_str(), "labels"], error);
        }
    }
}

fn error_that_removes_routes(service: &Service, deployed: &Map) -> Option<String> {
    let is_served = traefik::routes(deployed).is_ok_and(|routes| !routes.is_empty());
    if !is_served || has_routes(service) || traefik::has_any(&service.deploy.labels) {
        return None;
    }

    let error = traefik::routes(&service.labels).err()?;
    Some(error.to_string())
}

/// Copies Shoal's options. A value under `deploy.labels` wins, and so does `x-routes`.
fn copy_options(service: &mut Service) {
    let has_routes = has_routes(service);
    let mut found = service.labels.clone();
    found.retain(|label, _| label.starts_with(options::PREFIX));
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
fn copy_traefik_labels(service: &mut Service, cluster: Cluster) -> Option<String> {
    if has_routes(service) || traefik::has_any(&service.deploy.labels) {
        return None;
    }

    match traefik::routes(&service.labels) {
        Ok(routes) if routes.is_empty() => None,
        _ if !cluster.reads_traefik_labels => Some(
            "use x-routes, or enable them with shoal router update --traefik-labels".to_owned(),
        ),
        Err(error) => Some(error.to_string()),
        Ok(_) => {
            let mut labels: Map = service.labels.clone();
            labels.retain(|label, _| label.to_ascii_lowercase().starts_with("traefik."));
            service.deploy.labels.append(&mut labels);
            None
        }
    }
}

pub(super) fn has_routes(service: &Service) -> bool {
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
    use crate::deploy::tests::{desired, load, spec};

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
            supports_projects: true,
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

        let error = error_that_removes_routes(&web(&invalid), &deployed).unwrap();
        assert!(error.contains("login"), "{error}");
        assert_eq!(error_that_removes_routes(&web(&invalid), &Map::new()), None);

        let replaced = format!("{invalid}    x-routes: ['web.test:80']\n");
        for services in [SITE, replaced.as_str(), " {web: {image: x}}"] {
            assert_eq!(error_that_removes_routes(&web(services), &deployed), None);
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
