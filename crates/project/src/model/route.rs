//! Routes in flags and in `x-routes`, and the service labels that store them.

use std::str::FromStr;

use shoal_api_types::wire::Map;
use shoal_compose::syntax::BadValue;
use shoal_types::spec::Route;

/// The longest name of a route, without the suffix that makes it unique.
const MAX_NAME: usize = 100;

/// A valid route, as the user wrote it.
#[derive(Debug, Clone)]
pub struct RouteOption {
    text: String,
    /// The host and the path.
    location: String,
}

impl FromStr for RouteOption {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let route = Route::parse("", text).map_err(|error| error.to_string())?;
        Ok(Self {
            text: text.to_owned(),
            location: route.host + route.path.as_str(),
        })
    }
}

/// Returns the key and the secret's name if `option` is `auth=` or `cert=`.
pub(crate) fn secret_option(option: &str) -> Option<(&str, &str)> {
    let pair = option.trim().split_once('=');
    pair.filter(|(key, _)| matches!(*key, "auth" | "cert"))
}

/// Adds a label for each route, or replaces the label that has the route's host and path.
///
/// A new label is named after the host and path. A position would change when routes are reordered, and during an update, the
/// old tasks find their port by the route's name.
pub fn add(labels: &mut Map, routes: &[RouteOption]) -> Result<(), BadValue> {
    for (index, route) in routes.iter().enumerate() {
        let location = &route.location;
        if routes[..index]
            .iter()
            .any(|other| other.location == *location)
        {
            return Err(format!("the route {location} is given twice").into());
        }
        let label = find(labels, location).unwrap_or_else(|| {
            let is_other = |c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '-';
            let mut name = location.replace(is_other, "_");
            name.truncate(MAX_NAME);
            let mut label = format!("{}.{name}", Route::LABEL);
            while labels.contains_key(&label) {
                label.push('_');
            }
            label
        });
        labels.insert(label, route.text.clone());
    }
    Ok(())
}

/// Removes the route with the host and path in `text`, which may also be a URL or a whole route.
pub fn remove(labels: &mut Map, text: &str) -> Result<(), BadValue> {
    let route = text.parse::<RouteOption>();
    let route = route.or_else(|error| format!("{text}:80").parse().map_err(|_: BadValue| error))?;
    let location = route.location;
    let missing = || format!("--route-rm: the service has no route {location}");
    let label = find(labels, &location).ok_or_else(missing)?;
    labels.remove(&label);
    Ok(())
}

fn find(labels: &Map, location: &str) -> Option<String> {
    let found = labels.iter().find(|(label, text)| {
        Route::name_in(label).is_some()
            && text
                .parse::<RouteOption>()
                .is_ok_and(|route| route.location == location)
    });
    found.map(|(label, _)| label.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(texts: &[&str]) -> Vec<RouteOption> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn a_route_is_identified_by_its_host_and_path() {
        let mut labels = Map::from([("shoal.route".to_owned(), "a.test:80".to_owned())]);
        let added = [
            "http://A.test/:81",
            "*.a.test/x/y:80",
            "*.a.test/x_y:80",
            "b.test:80",
        ];
        add(&mut labels, &routes(&added)).unwrap();
        remove(&mut labels, "https://b.test").unwrap();
        let labels_and_values: Vec<_> = labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let expected = [
            "shoal.route=http://A.test/:81",
            "shoal.route._.a.test_x_y=*.a.test/x/y:80",
            "shoal.route._.a.test_x_y_=*.a.test/x_y:80",
        ];
        assert_eq!(labels_and_values, expected);
        assert!(remove(&mut labels, "b.test").is_err());
        assert!(add(&mut labels, &routes(&["c.test:1", "c.test:2"])).is_err());
    }
}
