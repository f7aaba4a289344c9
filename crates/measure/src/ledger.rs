//! All measurements on one node. Its methods block.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    ops::Range,
    panic::resume_unwind,
    path::{Path, PathBuf},
    thread,
};

use crate::{
    meter::{self, Meter},
    protocol::{Batch, Block, End, Marks, Question, Totals, Traffic},
    requests::{self, Services},
    shelf::{self, Name, Shelf, Sum as _},
    usage::{self, Gap, Usage},
};

/// The time between two writes. A daemon that is killed loses at most the requests of this period.
const PERIOD: u64 = requests::RETENTION.fine;
const TIDY_INTERVAL: u64 = 3600;
/// A batch is sent in an agent's session, whose heartbeats wait for it.
const BATCH_BYTES: usize = 512 << 10;
/// A full shelf then takes four threads.
const BLOCKS_PER_THREAD: usize = 480;

pub struct Ledger {
    pub meter: Meter,
    own: Shelf,
    /// The usage of other nodes, by their IDs. Only a manager gets it.
    copies: BTreeMap<String, Shelf>,
    copies_directory: PathBuf,
    requests: Shelf,
    unsaved_requests: BTreeMap<String, Services>,
    /// The time to which everything that is unsaved belongs.
    now: u64,
    tidied_at: u64,
}

impl Ledger {
    /// Continues the ledger in `directory`, which is created by the first write.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let own = Shelf::open(&directory.join("usage"), usage::RETENTION)?;
        let (mut copies, copies_directory) = (BTreeMap::new(), directory.join("copies"));
        for entry in shelf::entries(&copies_directory)? {
            let node = entry.file_name().to_string_lossy().into_owned();
            copies.insert(node, Shelf::open(&entry.path(), usage::RETENTION)?);
        }

        Ok(Self {
            meter: newest_meter(&own).unwrap_or_default(),
            own,
            copies,
            copies_directory,
            requests: Shelf::open(&directory.join("requests"), requests::RETENTION)?,
            unsaved_requests: BTreeMap::new(),
            now: 0,
            tidied_at: 0,
        })
    }

    /// Sets the time of the measurements that follow, and saves those of an earlier minute. After
    /// an error, those are kept and count for the new time.
    pub fn advance(&mut self, now: u64) -> io::Result<()> {
        let is_due = now / PERIOD != self.now / PERIOD;
        let saved = if is_due { self.save() } else { Ok(()) };
        self.now = now;

        // This runs even if the disk is full, because it frees space.
        if self.tidied_at.abs_diff(now) >= TIDY_INTERVAL {
            self.tidied_at = now;
            self.requests.tidy::<Services>(now)?;
            for shelf in self.copies.values_mut().chain([&mut self.own]) {
                shelf.tidy::<Usage>(now)?;
            }
        }
        saved
    }

    pub fn add_requests(&mut self, project: &str, services: Services) {
        let counts = services.values().map(|own| own.total().latency.count());
        let usage = Usage {
            requests: counts.fold(0, u64::saturating_add),
            ..meter::during(self.now * 1000, self.now * 1000)
        };
        self.meter.add(project, usage);
        let unsaved = self.unsaved_requests.entry(project.to_owned());
        unsaved.or_default().absorb(services);
    }

    pub fn save(&mut self) -> io::Result<()> {
        if !self.meter.unsaved.is_empty() {
            self.own.add(self.now, &self.meter, &self.meter.unsaved)?;
            self.meter.unsaved.clear();
        }
        if !self.unsaved_requests.is_empty() {
            self.requests.add(self.now, &(), &self.unsaved_requests)?;
            self.unsaved_requests.clear();
        }
        Ok(())
    }

    /// Returns the answer in JSON.
    pub fn answer(&mut self, question: Question) -> io::Result<String> {
        Ok(match question {
            Question::Pull {
                node,
                marks,
                with_copies,
                ..
            } => serde_json::to_string(&self.pull(&node, &marks, with_copies)?),
            Question::Push(blocks) => serde_json::to_string(&self.push(blocks)?),
            Question::Usage { period, project } => {
                serde_json::to_string(&self.usage(&period, project.as_deref())?)
            }
            Question::Requests {
                period,
                project,
                services,
                step,
            } => serde_json::to_string(&self.traffic(&period, &project, &services, step)?),
        }?)
    }

    fn marks(&self) -> Marks {
        let copies = self.copies.iter();
        copies
            .filter_map(|(node, shelf)| Some((node.clone(), shelf.newest()?.revision)))
            .collect()
    }

    fn pull(&mut self, node: &str, marks: &Marks, with_copies: bool) -> io::Result<Batch> {
        self.save()?;
        let mut batch = Batch {
            marks: self.marks(),
            ..Batch::default()
        };
        // Nobody must send a node its own usage.
        batch.marks.insert(node.to_owned(), u64::MAX);

        let copies = self.copies.iter().filter(|_| with_copies);
        let copies = copies.map(|(node, shelf)| (node.as_str(), shelf));
        let mut bytes = 0;
        for (node, shelf) in copies.chain([(node, &self.own)]) {
            for name in shelf.after(marks.get(node).copied().unwrap_or(0)) {
                if bytes >= BATCH_BYTES {
                    batch.has_more = true;
                    return Ok(batch);
                }
                // A damaged file must not hold up the later ones.
                let Ok(text) = shelf.read(name) else { continue };
                bytes += text.0.len();
                let node = node.to_owned();
                batch.blocks.push(Block { node, name, text });
            }
        }
        Ok(batch)
    }

    fn push(&mut self, blocks: Vec<Block>) -> io::Result<Marks> {
        for Block { node, name, text } in blocks {
            if node.is_empty() || !node.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let directory = self.copies_directory.join(&node);
            let shelf = match self.copies.entry(node) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Shelf::open(&directory, usage::RETENTION)?),
            };
            // Two copies may run at the same time.
            if shelf
                .newest()
                .is_none_or(|own| own.revision < name.revision)
            {
                shelf.write(name, &text)?;
            }
        }
        Ok(self.marks())
    }

    fn usage(&self, period: &Range<u64>, project: Option<&str>) -> io::Result<Totals> {
        let mut totals = Totals::default();
        let mut own = self.meter.unsaved.clone();
        own.retain(|name, _| period.contains(&self.now) && project.is_none_or(|own| own == name));
        totals.projects.absorb(own);

        for (node, shelf) in &self.copies {
            let meter = newest_meter(shelf).unwrap_or_default();
            add_usage(&mut totals, shelf, &meter.node, period, project)?;
            let end = End {
                at: meter.at_millis / 1000,
                running: meter.running(),
                node: meter.node,
            };
            totals.ends.insert(node.clone(), end);
        }
        add_usage(&mut totals, &self.own, &self.meter.node, period, project)?;
        Ok(totals)
    }

    fn traffic(
        &self,
        period: &Range<u64>,
        project: &str,
        wanted: &[String],
        step: u64,
    ) -> io::Result<Traffic> {
        let mut traffic = Traffic {
            cut_at: self.requests.cut_at(),
            ..Traffic::default()
        };
        let mut add = |time: u64, mut services: Services| {
            services.retain(|name, _| wanted.is_empty() || wanted.contains(name));
            for requests in services.values() {
                let point = traffic.points.entry(time - time % step.max(1));
                point.or_default().add(&requests.total());
            }
            traffic.services.absorb(services);
        };

        for name in self.requests.within(period.clone()) {
            let mut rows = self.requests.read(name)?.rows(Some(project))?;
            add(name.start, rows.remove(project).unwrap_or_default());
        }
        let start = self.now - self.now % PERIOD;
        if let Some(unsaved) = self.unsaved_requests.get(project)
            && period.start <= start
            && start + PERIOD <= period.end
        {
            add(start, unsaved.clone());
        }
        Ok(traffic)
    }
}

fn newest_meter(shelf: &Shelf) -> Option<Meter> {
    shelf.read(shelf.newest()?).ok()?.header()
}

/// A year has thousands of blocks for each node, so several threads read them.
fn add_usage(
    totals: &mut Totals,
    shelf: &Shelf,
    node: &str,
    period: &Range<u64>,
    project: Option<&str>,
) -> io::Result<()> {
    totals.cut_at = totals.cut_at.max(shelf.cut_at());
    let names = shelf.within(period.clone());
    thread::scope(|scope| {
        let readers = names.chunks(BLOCKS_PER_THREAD).map(|names| {
            thread::Builder::new().spawn_scoped(scope, || sum_usage(shelf, node, names, project))
        });
        for reader in readers.collect::<io::Result<Vec<_>>>()? {
            let sum = reader.join().unwrap_or_else(|panic| resume_unwind(panic));
            totals.projects.absorb(sum);
        }
        Ok(())
    })
}

/// A block that cannot be read is a gap under the empty name, which stands for all projects.
fn sum_usage(
    shelf: &Shelf,
    node: &str,
    names: &[Name],
    project: Option<&str>,
) -> BTreeMap<String, Usage> {
    let mut sum = BTreeMap::<String, Usage>::new();
    for name in names {
        if let Ok(rows) = shelf.read(*name).and_then(|text| text.rows(project)) {
            sum.absorb(rows);
        } else {
            sum.entry(String::new()).or_default().gaps.push(Gap {
                from: name.start,
                to: name.start + name.span,
                node: node.to_owned(),
            });
        }
    }
    sum
}

#[cfg(test)]
mod tests;
