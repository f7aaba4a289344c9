//! Lists and prunes the build cache for `buildx du` and `buildx prune`.

use std::time::Duration;

use futures_util::stream;
use shoal_build::{CacheEntry, CacheFilter, SpaceLimits};

use super::state::Server;
use crate::{
    grpc::{Response, Status, encode, respond_stream},
    messages::{DiskUsageRequest, DiskUsageResponse, PruneRequest, UsageRecord},
};

pub(super) async fn usage(
    server: &Server,
    request: DiskUsageRequest,
) -> Result<DiskUsageResponse, Status> {
    let filter = parse_filter(&request.filters, request.age_limit)?;
    let entries = shoal_build::cache_entries(&server.engine).await.into_iter();
    let records = entries
        .filter(|entry| filter.matches(entry))
        .map(record)
        .collect();
    Ok(DiskUsageResponse { records })
}

/// Responds with one record per removed entry.
pub(super) async fn prune(server: &Server, request: PruneRequest) -> Result<Response, Status> {
    let filter = CacheFilter {
        all: request.all,
        space: SpaceLimits {
            reserved: unsigned(request.reserved_space),
            max_used: unsigned(request.max_used_space),
            min_free: unsigned(request.min_free_space),
        },
        ..parse_filter(&request.filters, request.keep_duration)?
    };
    let pruned = shoal_build::prune(&server.engine, filter).await;
    let pruned = pruned.map_err(Status::unknown)?;
    server.events.cache_pruned(pruned.bytes);
    let records = pruned.removed.into_iter().map(record);
    Ok(respond_stream(stream::iter(
        records.map(|record| Ok(encode(&record))),
    )))
}

/// Parses the filters of a request. `min_age` is in nanoseconds, and 0 matches any age.
fn parse_filter(filters: &[String], min_age: i64) -> Result<CacheFilter, Status> {
    let age = Some(Duration::from_nanos(unsigned(min_age))).filter(|age| !age.is_zero());
    let mut filter = CacheFilter {
        before: age.map(|age| jiff::Timestamp::now() - age),
        ..CacheFilter::default()
    };
    for condition in filters.iter().flat_map(|all| all.split_terminator(',')) {
        // Older clients send `type!=x` as `type!==x`.
        let at = condition.find(['=', '!', '~']).unwrap_or(condition.len());
        let (key, rest) = condition.split_at(at);
        let value = rest.trim_start_matches(['=', '!', '~']).to_owned();
        match (key, rest.starts_with('!')) {
            ("type", true) => filter.excluded_kinds.push(value),
            // The age has its own field, and no entry has a label that could exclude it.
            ("until" | "unused-for", false) | ("label", true) => {}
            (
                "id" | "type" | "label" | "parent" | "description" | "inuse" | "shared" | "private",
                false,
            ) => filter.require(key, (!rest.is_empty()).then_some(value.as_str())),
            _ => return Err(Status::unsupported(format!("the filter {condition}"))),
        }
    }
    Ok(filter)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

fn record(entry: CacheEntry) -> UsageRecord {
    UsageRecord {
        id: entry.id,
        size: i64::try_from(entry.bytes).unwrap_or(i64::MAX),
        created: Some(entry.used.into()),
        last_used: Some(entry.used.into()),
        description: String::new(),
        kind: entry.kind.to_owned(),
        shared: entry.is_shared,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_parsed() {
        let read = |text: &str| parse_filter(&[text.to_owned()], 0);
        let found = read("id~=ab,type==regular,type!=x,type!==y").unwrap();
        assert_eq!(
            (found.ids, found.kinds),
            (vec!["ab".into()], vec!["regular".into()])
        );
        assert_eq!(found.excluded_kinds, ["x", "y"]);
        assert!(read("id!=ab").is_err() && read("colour==a").is_err());
    }
}
