//! Counts the requests of one of the router's threads, in a bounded amount of memory.

use std::{mem, time::Duration};

use foldhash::HashMap;

use crate::{
    path,
    requests::{MAX_PATHS, Requests, Sample, Services},
};

/// The number of groups that are remembered. All of them survive [`Requests::prune`].
const MAX_KNOWN: usize = MAX_PATHS * 2 / 3;
/// A group gains a point for each period with a request, and another one if it had several.
const ESTABLISHED: f32 = 1.5;
const SEVERAL: u64 = 3;
/// The share of its points that a group keeps in each period, so that an unused one makes room.
const DECAY: f32 = 0.999;

/// A request that has ended.
pub struct Request<'a> {
    pub method: &'a str,
    /// Without the query.
    pub path: &'a str,
    pub status: u16,
    pub time: Duration,
    pub id: &'a str,
}

#[derive(Default)]
pub struct Recorder {
    services: HashMap<String, Service>,
    /// The name of the current request's group. Reusing it saves an allocation.
    name: String,
}

#[derive(Default)]
struct Service {
    requests: Requests,
    /// The points of the groups that had requests in earlier periods.
    known: HashMap<String, f32>,
}

impl Recorder {
    /// `now` returns the time since the epoch. It is called only for a sample.
    pub fn record(&mut self, service: &str, request: &Request<'_>, now: fn() -> Duration) {
        path::group(request.method, request.path, request.status, &mut self.name);
        let name = &self.name;
        let Service { requests, known } = match self.services.get_mut(service) {
            Some(own) => own,
            None => self.services.entry(service.to_owned()).or_default(),
        };

        let counts = if let Some(counts) = requests.paths.get_mut(name) {
            counts
        } else {
            // The margin keeps a scanner from causing a sort with every request.
            if requests.paths.len() >= 2 * MAX_PATHS {
                requests.prune();
            }
            let counts = requests.paths.entry(name.clone()).or_default();
            counts.is_established = known.get(name).is_some_and(|points| *points > ESTABLISHED);
            counts
        };
        let has_failed = request.status >= 500;
        counts.latency.record(request.time);
        counts.errors += u64::from(has_failed);

        let is_slow = requests.is_slow(request.time);
        if is_slow || has_failed {
            let start = now().saturating_sub(request.time);
            let sample = Sample {
                at_millis: u64::try_from(start.as_millis()).unwrap_or_default(),
                micros: u64::try_from(request.time.as_micros()).unwrap_or(u64::MAX),
                status: request.status,
                path: name.clone(),
                id: request.id.to_owned(),
            };
            requests.failed.extend(has_failed.then(|| sample.clone()));
            requests.slowest.extend(is_slow.then_some(sample));
            requests.sort_samples();
        }
    }

    /// Ends a period, and returns its requests. Services that no longer `exist` are forgotten.
    pub fn take(&mut self, exists: impl Fn(&str) -> bool) -> Services {
        let mut taken = Services::new();
        for (id, service) in &mut self.services {
            if !service.requests.paths.is_empty() {
                service.learn();
                taken.insert(id.clone(), mem::take(&mut service.requests));
            }
        }
        self.services.retain(|id, _| exists(id));
        taken
    }
}

impl Service {
    fn learn(&mut self) {
        for points in self.known.values_mut() {
            *points *= DECAY;
        }
        for (name, counts) in &self.requests.paths {
            let is_busy = counts.latency.count() >= SEVERAL;
            *self.known.entry(name.clone()).or_default() += if is_busy { 2.0 } else { 1.0 };
        }

        if self.known.len() > MAX_KNOWN {
            let mut known = Vec::from_iter(mem::take(&mut self.known));
            known.sort_unstable_by(|a, b| b.1.total_cmp(&a.1));
            self.known.extend(known.into_iter().take(MAX_KNOWN));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Sum as _, requests::MAX_SAMPLES};

    fn record(recorder: &mut Recorder, path: &str, status: u16, millis: u64) {
        let request = Request {
            method: "GET",
            path,
            status,
            time: Duration::from_millis(millis),
            id: "1",
        };
        recorder.record("web", &request, || Duration::from_hours(1));
    }

    fn take(recorder: &mut Recorder) -> Requests {
        recorder.take(|_| true).remove("web").unwrap()
    }

    /// Returns a distinct word for each number.
    fn word(number: u32) -> String {
        let digits = number.to_string().into_bytes().into_iter();
        let syllables = digits.map(|digit| [char::from(digit - b'0' + b'k'), 'a']);
        syllables.flatten().collect()
    }

    #[test]
    fn a_scanner_displaces_no_real_path_and_leaves_the_memory_level() {
        let (mut recorder, mut all) = (Recorder::default(), Requests::default());
        for _ in 0..2 {
            record(&mut recorder, "/zoo", 200, 1);
            all.absorb(take(&mut recorder));
        }

        // The application answers every path, as a single-page application does.
        for number in 0..50_000 {
            record(&mut recorder, &format!("/{0}/{0}", word(number)), 200, 1);
            if number % 2000 == 0 {
                record(&mut recorder, "/zoo", 200, 1);
            }
            if number == 777 {
                record(&mut recorder, "/zoo-report", 200, 8000);
            }
            if number % 10_000 == 9999 {
                all.absorb(take(&mut recorder));
            }
            let service = &recorder.services["web"];
            assert!(service.requests.paths.len() <= 2 * MAX_PATHS);
            assert!(service.known.len() <= MAX_KNOWN);
        }

        assert!(all.paths.len() <= MAX_PATHS);
        assert_eq!(all.total().latency.count(), 50_028);
        assert_eq!(all.paths["GET /zoo"].latency.count(), 27);
        assert_eq!(all.paths["GET /zoo-report"].latency.count(), 1);
    }

    #[test]
    fn many_pages_below_one_path_share_a_group() {
        let mut recorder = Recorder::default();
        for number in 0..1000 {
            record(&mut recorder, &format!("/blog/{}", word(number)), 200, 1);
            record(&mut recorder, &format!("/{}.php", word(number)), 404, 1);
        }

        let paths = take(&mut recorder).paths;
        assert!(paths["GET /blog/*"].latency.count() > 700);
        assert_eq!(paths[path::NOT_FOUND].latency.count(), 1000);
        assert!(!paths.contains_key(path::OTHER));
    }

    #[test]
    fn the_slowest_and_the_failed_requests_are_sampled_without_their_identifiers() {
        let mut recorder = Recorder::default();
        for millis in (1..=100).rev() {
            let status = if millis == 3 { 502 } else { 200 };
            record(&mut recorder, &format!("/orders/{millis}"), status, millis);
        }

        let requests = take(&mut recorder);
        let slowest = requests.slowest.iter().map(|own| own.micros / 1000);
        assert!(slowest.eq((1..=100).rev().take(MAX_SAMPLES)));
        let failed = Sample {
            at_millis: 3_599_997,
            micros: 3000,
            status: 502,
            path: "GET /orders/:id".to_owned(),
            id: "1".to_owned(),
        };
        assert_eq!(requests.failed, [failed]);
        assert_eq!(requests.paths["GET /orders/:id"].errors, 1);
    }
}
