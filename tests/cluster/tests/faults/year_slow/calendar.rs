//! Keeps concurrent streams of work in step. A day ends when all have done that day's share.

use std::sync::Mutex;

use super::YEAR;

pub(super) struct Calendar {
    days: u32,
    /// The day that each stream has reached.
    reached: Mutex<Vec<u32>>,
}

/// A stream's place in the calendar. Dropping it ends the stream's year.
pub(super) struct Pace<'a> {
    calendar: &'a Calendar,
    stream: usize,
}

/// Returns the part of a yearly count that falls into `days`.
pub(super) fn share(yearly: u32, days: u32) -> u32 {
    (yearly * days).div_ceil(YEAR)
}

impl Calendar {
    pub(super) fn new(days: u32) -> Self {
        Self {
            days,
            reached: Mutex::default(),
        }
    }

    pub(super) fn join(&self) -> Pace<'_> {
        let mut reached = self.reached.lock().unwrap();
        reached.push(0);
        Pace {
            calendar: self,
            stream: reached.len() - 1,
        }
    }

    pub(super) fn today(&self) -> u32 {
        *self.reached.lock().unwrap().iter().min().unwrap()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.today() == self.days
    }
}

impl Pace<'_> {
    /// Records that the work before `day` is done, and returns whether that of `day` may begin.
    /// A stream may be slightly ahead, so that work continues during a fault.
    pub(super) fn may_begin(&self, day: u32) -> bool {
        self.calendar.reached.lock().unwrap()[self.stream] = day;
        day <= self.calendar.today() + self.calendar.days / 24
    }
}

impl Drop for Pace<'_> {
    fn drop(&mut self) {
        self.may_begin(self.calendar.days);
    }
}
