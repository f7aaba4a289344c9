//! What builds keep, as `buildx du` and `buildx prune` ask for it.

use std::time::Duration;

use futures_util::stream;
use http::Response;
use shoal_build::{Choice, Kept, Room};

use super::{
    grpc::{Body, Messages, Status, answer, answer_one, encode},
    messages::{DiskUsageRequest, DiskUsageResponse, Empty, PruneRequest, Timestamp, UsageRecord},
    options::refused,
};
use crate::server::{Engine, routes::build::own};

pub(super) async fn usage(
    engine: &Engine,
    request: DiskUsageRequest,
) -> Result<DiskUsageResponse, Status> {
    let own = own(engine).map_err(|error| Status::new(Status::UNAVAILABLE, error.message))?;
    let choice = choice(&request.filters, request.age_limit)?;
    let all = shoal_build::kept(&own).await.into_iter();
    let records = all.filter(|kept| choice.names(kept)).map(record).collect();
    Ok(DiskUsageResponse { records })
}

/// Answers with a record of each thing that went.
pub(super) async fn prune(engine: &Engine, messages: Messages) -> Response<Body> {
    let pruned = async {
        let request: PruneRequest = messages.one().await?;
        let own = own(engine).map_err(|error| Status::new(Status::UNAVAILABLE, error.message))?;
        let choice = Choice {
            all: request.all,
            room: Room {
                reserved: unsigned(request.reserved_space),
                most: unsigned(request.max_used_space),
                free: unsigned(request.min_free_space),
            },
            ..choice(&request.filters, request.keep_duration)?
        };
        let pruned = shoal_build::prune(&own, choice).await;
        pruned.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))
    };
    match pruned.await {
        Ok(pruned) => {
            engine.journal.note_pruned("builder", pruned.bytes);
            let records = pruned
                .gone
                .into_iter()
                .map(|kept| Ok(encode(&record(kept))));
            answer(stream::iter(records))
        }
        Err(status) => answer_one::<Empty>(Err(status)),
    }
}

/// `age` is in nanoseconds; 0: any.
fn choice(filters: &[String], age: i64) -> Result<Choice, Status> {
    let age = Some(Duration::from_nanos(unsigned(age))).filter(|age| !age.is_zero());
    let mut choice = Choice {
        before: age.map(|age| jiff::Timestamp::now() - age),
        ..Choice::default()
    };
    for condition in filters.iter().flat_map(|all| all.split_terminator(',')) {
        // Older clients pass `type!=x` on as `type!==x`.
        let at = condition.find(['=', '!', '~']).unwrap_or(condition.len());
        let (key, rest) = condition.split_at(at);
        let value = rest.trim_start_matches(['=', '!', '~']).to_owned();
        match (key, rest.starts_with('!')) {
            ("id", false) => choice.ids.push(value),
            ("type", false) => choice.kinds.push(value),
            ("type", true) => choice.other_than.push(value),
            ("until" | "unused-for", false) => {}
            _ => return Err(refused(&format!("the filter {condition}"))),
        }
    }
    Ok(choice)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

fn record(kept: Kept) -> UsageRecord {
    let used = Some(Timestamp {
        seconds: kept.used.as_second(),
        nanos: kept.used.subsec_nanosecond(),
    });
    UsageRecord {
        id: kept.id,
        size: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
        created: used,
        last_used: used,
        description: String::new(),
        kind: kept.kind.to_owned(),
        shared: kept.is_shared,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_read_as_clients_write_them() {
        let read = |text: &str| choice(&[text.to_owned()], 0);
        let found = read("id~=ab,type==regular,type!=x,type!==y").unwrap();
        assert_eq!(
            (found.ids, found.kinds),
            (vec!["ab".into()], vec!["regular".into()])
        );
        assert_eq!(found.other_than, ["x", "y"]);
        assert!(read("id!=ab").is_err() && read("description~=a").is_err());
    }
}
