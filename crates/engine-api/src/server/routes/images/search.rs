//! Searches registries for repositories.

use shoal_engine::image::FoundRepository;
use shoal_types::text::error_chain;

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

/// Docker's default and maximum numbers of results.
const LIMIT: usize = 25;
const LIMIT_MAX: usize = 100;

pub(crate) async fn search(
    backend: Backend,
    query: Query,
) -> ApiResult<Json<Vec<wire::SearchResult>>> {
    let term = query.text("term");
    if term.is_empty() {
        return Err(ApiError::bad_request("a search term is required"));
    }
    let filters = query.filters(&["is-automated", "is-official", "stars"])?;
    let limit = match query.text("limit") {
        "" | "0" => LIMIT,
        text => {
            let limit = text.parse().ok();
            let limit = limit.filter(|limit| (1..=LIMIT_MAX).contains(limit));
            limit.ok_or_else(|| {
                ApiError::bad_request(format!("limit {text} is outside the range of [1, 100]"))
            })?
        }
    };
    let (is_automated, is_official) = (filters.flag("is-automated")?, filters.flag("is-official")?);
    let mut stars = 0;
    for text in filters.get("stars") {
        let least: i64 = text
            .parse()
            .map_err(|_| ApiError::bad_request(format!("invalid filter 'stars={text}'")))?;
        stars = stars.max(least);
    }
    let images = backend.engine.images();
    let found = images.search(term, limit).await;
    let found = found.map_err(|error| {
        ApiError::new(http::StatusCode::SERVICE_UNAVAILABLE, error_chain(&error))
    })?;
    let is_wanted = |found: &FoundRepository| {
        is_automated.is_none_or(|wanted| wanted == found.is_automated)
            && is_official.is_none_or(|wanted| wanted == found.is_official)
            && found.star_count >= stars
    };
    let shown = found.into_iter().filter(is_wanted);
    let shown = shown.map(|found| wire::SearchResult {
        star_count: found.star_count,
        is_official: found.is_official,
        name: found.name,
        is_automated: found.is_automated,
        description: found.description,
    });
    Ok(Json(shown.collect()))
}
