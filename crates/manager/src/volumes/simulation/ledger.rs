//! Records every acknowledged write to one volume, and checks which of them survive.

use super::disk::Data;

struct Write {
    previous: Data,
    tick: u32,
}

pub(super) struct Ledger {
    /// The first entry stands for the empty volume.
    writes: Vec<Write>,
    /// The newest epoch in which a task has started, and the content that it has reached.
    epoch: u64,
    head: Data,
    /// The seconds of writes that the next epoch may lack.
    pub(super) allowed_loss: u32,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            writes: vec![Write {
                previous: 0,
                tick: 0,
            }],
            epoch: 0,
            head: 0,
            allowed_loss: 0,
        }
    }

    pub(super) fn start(&mut self, epoch: u64, data: Data) {
        assert!(epoch >= self.epoch, "a task started in an old epoch");
        let kept = self.reachable([data]);
        let (mut lost, mut loss) = (self.head, 0);
        while !kept[lost] {
            loss = 1 + self.writes[self.head].tick - self.writes[lost].tick;
            lost = self.writes[lost].previous;
        }

        assert!(
            loss <= self.allowed_loss,
            "{loss} seconds of writes were lost"
        );
        (self.epoch, self.head, self.allowed_loss) = (epoch, data, 0);
    }

    pub(super) fn write(&mut self, epoch: u64, tick: u32) -> Data {
        assert_eq!(epoch, self.epoch, "a former home acknowledged a write");
        self.writes.push(Write {
            previous: self.head,
            tick,
        });
        self.head = self.writes.len() - 1;
        self.head
    }

    /// Returns the time of the last write in `data`.
    pub(super) fn time_of(&self, data: Data) -> u32 {
        self.writes[data].tick
    }

    /// Returns `data` without the writes after `tick`.
    pub(super) fn as_of(&self, mut data: Data, tick: u32) -> Data {
        while self.time_of(data) > tick {
            data = self.writes[data].previous;
        }
        data
    }

    /// Returns the current content, unless a failover or a user has just chosen another.
    pub(super) fn certain_content(&self) -> Option<Data> {
        (self.allowed_loss == 0).then_some(self.head)
    }

    pub(super) fn last_write(&self) -> u32 {
        self.time_of(self.head)
    }

    /// Returns for each write whether one of `contents` includes it.
    pub(super) fn reachable(&self, contents: impl IntoIterator<Item = Data>) -> Vec<bool> {
        let mut found = vec![false; self.writes.len()];
        for mut data in contents {
            while !std::mem::replace(&mut found[data], true) {
                data = self.writes[data].previous;
            }
        }
        found
    }
}
