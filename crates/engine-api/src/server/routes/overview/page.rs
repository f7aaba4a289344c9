//! Searches, sorts and pages a table before its rows are rendered.

use std::cmp::{Ordering, Reverse};

use shoal_types::Timestamp;

use crate::{
    server::{
        error::{ApiResult, invalid},
        query::Query,
    },
    wire::{Amount, Condition},
};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
const MAX_SEARCH_BYTES: usize = 256;

/// The values by which a row is sorted.
#[derive(Debug, Default)]
pub(super) struct SortKey<'a> {
    /// The default order is by this value, then by condition, and then by name.
    pub(super) group: i64,
    pub(super) condition: Condition,
    /// The second part is a task's slot.
    pub(super) name: (&'a str, u64),
    pub(super) tasks: u64,
    pub(super) used: Option<Amount>,
    pub(super) time: Timestamp,
}

#[derive(Debug, Clone, Copy)]
enum Sort {
    Default,
    Name,
    Condition,
    Tasks,
    Cpu,
    Memory,
    Time,
}

impl Sort {
    fn compare(self, a: &SortKey<'_>, b: &SortKey<'_>) -> Ordering {
        let cpu = |key: &SortKey<'_>| key.used.map(|used| used.nano_cpus);
        let memory = |key: &SortKey<'_>| key.used.map(|used| used.memory_bytes);
        match self {
            Self::Default => (a.group, a.condition).cmp(&(b.group, b.condition)),
            Self::Name => a.name.cmp(&b.name),
            Self::Condition => a.condition.cmp(&b.condition),
            Self::Tasks => b.tasks.cmp(&a.tasks),
            Self::Cpu => cpu(b).cmp(&cpu(a)),
            Self::Memory => memory(b).cmp(&memory(a)),
            Self::Time => b.time.cmp(&a.time),
        }
    }
}

#[derive(Debug)]
pub(super) struct Paging {
    /// In lower case.
    search: String,
    sort: Sort,
    is_reversed: bool,
    offset: usize,
    limit: usize,
}

impl Paging {
    pub(super) fn parse(query: &Query) -> ApiResult<Self> {
        let number = |key: &str, default: usize| match query.text(key) {
            "" => Some(default),
            text => text.parse().ok(),
        };
        let (search, sort) = (query.text("search"), query.text("sort"));
        if search.len() > MAX_SEARCH_BYTES {
            let problem = format!("expected at most {MAX_SEARCH_BYTES} bytes");
            return Err(invalid("search", problem));
        }
        let limit = number("limit", DEFAULT_LIMIT).filter(|limit| (1..=MAX_LIMIT).contains(limit));
        Ok(Self {
            search: search.trim().to_lowercase(),
            sort: match sort.strip_prefix('-').unwrap_or(sort) {
                "" => Sort::Default,
                "name" => Sort::Name,
                "condition" => Sort::Condition,
                "tasks" => Sort::Tasks,
                "cpu" => Sort::Cpu,
                "memory" => Sort::Memory,
                "time" => Sort::Time,
                _ => {
                    let problem = "expected name, condition, tasks, cpu, memory or time";
                    return Err(invalid("sort", problem));
                }
            },
            is_reversed: sort.starts_with('-'),
            offset: number("offset", 0)
                .ok_or_else(|| invalid("offset", "expected a number of rows"))?,
            limit: limit.ok_or_else(|| invalid("limit", format!("expected 1 to {MAX_LIMIT}")))?,
        })
    }

    /// Returns the first page in the default order, with the same limit.
    pub(super) fn first_page(&self) -> Self {
        Self {
            search: String::new(),
            sort: Sort::Default,
            is_reversed: false,
            offset: 0,
            limit: self.limit,
        }
    }

    /// Returns the indexes of the page's rows, and the number of rows that match. `text` returns a row's searchable text.
    pub(super) fn select(
        &self,
        keys: &[SortKey<'_>],
        text: &dyn Fn(usize) -> String,
    ) -> (Vec<usize>, u64) {
        let matches = |index: &usize| {
            self.search.is_empty() || text(*index).to_lowercase().contains(&self.search)
        };
        let mut rows: Vec<usize> = (0..keys.len()).filter(matches).collect();
        let total = rows.len() as u64;
        rows.sort_by(|a, b| {
            let (a, b) = (&keys[*a], &keys[*b]);
            let order = self.sort.compare(a, b);
            let order = if self.is_reversed {
                order.reverse()
            } else {
                order
            };
            order.then_with(|| (a.name, Reverse(a.time)).cmp(&(b.name, Reverse(b.time))))
        });
        let page = rows.into_iter().skip(self.offset).take(self.limit);
        (page.collect(), total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(query: &str) -> (Vec<usize>, u64) {
        let key = |name, slot, condition, nano_cpus| SortKey {
            name: (name, slot),
            condition,
            used: Some(Amount {
                nano_cpus,
                memory_bytes: 0,
            }),
            ..SortKey::default()
        };
        let keys = [
            key("Web", 10, Condition::Healthy, 5),
            key("Web", 2, Condition::Healthy, 7),
            key("Zoo", 1, Condition::Failing, 6),
            key("Api", 1, Condition::Idle, 0),
        ];
        let paging = Paging::parse(&Query::parse(query)).unwrap();
        paging.select(&keys, &|index| keys[index].name.0.to_owned())
    }

    #[test]
    fn overview_rows_are_filtered_and_sorted_before_pagination() {
        assert_eq!(select(""), (vec![2, 1, 0, 3], 4));
        assert_eq!(select("sort=name"), (vec![3, 1, 0, 2], 4));
        assert_eq!(select("sort=cpu&limit=2"), (vec![1, 2], 4));
        assert_eq!(select("sort=-cpu&limit=2"), (vec![3, 0], 4));
        assert_eq!(select("search=wE&offset=1"), (vec![0], 2));
        assert_eq!(select("offset=9"), (vec![], 4));
    }

    #[test]
    fn an_invalid_paging_parameter_is_named_in_the_error() {
        let long = format!("search={}", "x".repeat(257));
        for query in ["sort=size", "limit=0", "limit=1001", "offset=-1", &long] {
            let error = Paging::parse(&Query::parse(query)).unwrap_err();
            assert_eq!(error.field.as_deref(), query.split('=').next());
        }
    }
}
