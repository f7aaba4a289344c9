//! Filters that local and swarm networks share.

use std::collections::BTreeMap;

use shoal_engine::clock::now;
use shoal_types::Timestamp;

use crate::{
    server::{
        error::ApiResult,
        filters::{Filters, matches},
        query::Query,
    },
    wire,
};

/// The filters of `GET /networks`.
pub(super) struct ListFilter {
    filters: Filters,
    dangling: Option<bool>,
}

impl ListFilter {
    pub(super) fn parse(query: &Query) -> ApiResult<Self> {
        let known = ["dangling", "driver", "id", "label", "name", "scope", "type"];
        let filters = query.filters(&known)?;
        filters.one_of_if_strict("scope", &["swarm", "local", "global"])?;
        filters.one_of("type", &["custom", "builtin"])?;
        let dangling = filters.flag("dangling")?;
        Ok(Self { filters, dangling })
    }

    pub(super) fn matches(
        &self,
        network: &wire::NetworkInspect,
        is_builtin: bool,
        is_used: impl FnOnce() -> bool,
    ) -> bool {
        let (filters, no_labels) = (&self.filters, wire::Map::new());
        filters.any("id", |id| network.id.contains(id))
            && filters.any("name", |name| matches(name, &network.name))
            && filters.exact("driver", &network.driver)
            && filters.exact("scope", &network.scope)
            && !filters.is_blank("type")
            && filters.exact("type", if is_builtin { "builtin" } else { "custom" })
            && filters.labels("label", network.labels.as_ref().unwrap_or(&no_labels))
            && self.dangling.is_none_or(|dangling| dangling != is_used())
    }
}

/// The filters of `POST /networks/prune`.
pub(super) struct PruneFilter {
    filters: Filters,
    until: Option<Timestamp>,
}

impl PruneFilter {
    pub(super) fn parse(query: &Query) -> ApiResult<Self> {
        let filters = query.filters(&["label", "label!", "until"])?;
        let until = filters.until(now())?;
        Ok(Self { filters, until })
    }

    pub(super) fn matches(&self, labels: &BTreeMap<String, String>, created: Timestamp) -> bool {
        self.filters.selects(labels) && self.until.is_none_or(|until| created <= until)
    }
}
