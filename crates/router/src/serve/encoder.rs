//! The gzip and zstd encoders of one thread. Each needs up to 1 MiB, so their number is limited.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use flate2::{Compress, Compression, FlushCompress, Status};
use zstd::stream::raw::{self, CParameter, InBuffer, Operation, OutBuffer};

const GZIP_LEVEL: u32 = 3;
const ZSTD_LEVEL: i32 = 3;
/// The most encoders that are kept for later responses.
const IDLE: usize = 4;
/// The free space in the output before each call of an encoder.
const SPACE: usize = 8 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Gzip,
    Zstd,
}

impl Coding {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Input<'a> {
    Data(&'a [u8]),
    /// Makes all earlier data decodable.
    Flush,
    End,
}

enum State {
    Gzip(Box<Compress>),
    Zstd(raw::Encoder<'static>),
}

impl State {
    fn new(coding: Coding) -> io::Result<Self> {
        if coding == Coding::Gzip {
            return Ok(Self::Gzip(Box::new(Compress::new_gzip(
                Compression::new(GZIP_LEVEL),
                15,
            ))));
        }

        // The level's own window and tables would need over 3 MiB.
        let mut zstd = raw::Encoder::new(ZSTD_LEVEL)?;
        zstd.set_parameter(CParameter::WindowLog(16))?;
        zstd.set_parameter(CParameter::HashLog(15))?;
        zstd.set_parameter(CParameter::ChainLog(15))?;
        Ok(Self::Zstd(zstd))
    }
}

pub(super) struct Encoders {
    idle: RefCell<Vec<(Coding, State)>>,
    /// How many more responses may be compressed at the same time.
    room: Cell<usize>,
}

impl Encoders {
    /// The encoders may use a sixteenth of the memory that the thread's `connections` may use.
    pub(super) fn new(connections: usize) -> Self {
        Self {
            idle: RefCell::default(),
            room: Cell::new((connections / 128).clamp(IDLE, 256)),
        }
    }

    /// Returns `None` while all encoders are in use.
    pub(super) fn take(self: &Rc<Self>, coding: Coding) -> Option<Encoder> {
        let room = self.room.get().checked_sub(1)?;
        let mut idle = self.idle.borrow_mut();
        let state = match idle.iter().rposition(|(other, _)| *other == coding) {
            Some(index) => idle.remove(index).1,
            None => State::new(coding).ok()?,
        };

        self.room.set(room);
        Some(Encoder {
            coding,
            state,
            slot: Slot(self.clone()),
        })
    }
}

/// Counts an encoder as being in use.
struct Slot(Rc<Encoders>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.room.update(|room| room + 1);
    }
}

pub(super) struct Encoder {
    coding: Coding,
    state: State,
    slot: Slot,
}

impl Encoder {
    /// Consumes all of `input`, and appends to `output`.
    pub(super) fn write(&mut self, input: Input<'_>, output: &mut Vec<u8>) -> io::Result<()> {
        match &mut self.state {
            State::Gzip(gzip) => write_gzip(gzip, input, output),
            State::Zstd(zstd) => write_zstd(zstd, input, output),
        }
    }

    /// Keeps the encoder for another response, after [`Input::End`].
    pub(super) fn recycle(mut self) {
        // A zstd encoder starts an independent frame by itself.
        if let State::Gzip(gzip) = &mut self.state {
            gzip.reset();
        }

        let mut idle = self.slot.0.idle.borrow_mut();
        if idle.len() == IDLE {
            idle.remove(0);
        }
        idle.push((self.coding, self.state));
    }
}

fn write_gzip(gzip: &mut Compress, input: Input<'_>, output: &mut Vec<u8>) -> io::Result<()> {
    let (mut data, flush): (&[u8], _) = match input {
        Input::Data(data) => (data, FlushCompress::None),
        Input::Flush => (&[], FlushCompress::Sync),
        Input::End => (&[], FlushCompress::Finish),
    };

    loop {
        output.reserve(SPACE);
        let before = gzip.total_in();
        let status = gzip
            .compress_vec(data, output, flush)
            .map_err(io::Error::other)?;
        data = &data[usize::try_from(gzip.total_in() - before).map_err(io::Error::other)?..];
        if status == Status::StreamEnd || (data.is_empty() && output.len() < output.capacity()) {
            return Ok(());
        }
    }
}

fn write_zstd(
    zstd: &mut raw::Encoder<'_>,
    mut input: Input<'_>,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    loop {
        output.reserve(SPACE);
        let length = output.len();
        let mut buffer = OutBuffer::around_pos(&mut *output, length);
        let remaining = match input {
            Input::Data(data) => {
                let mut source = InBuffer::around(data);
                zstd.run(&mut source, &mut buffer)?;
                input = Input::Data(&data[source.pos()..]);
                data.len() - source.pos()
            }
            Input::Flush => zstd.flush(&mut buffer)?,
            Input::End => zstd.finish(&mut buffer, false)?,
        };
        if remaining == 0 {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_encoders_is_limited() {
        let encoders = Rc::new(Encoders::new(1000));
        let mut taken: Vec<_> = (0..20)
            .filter_map(|_| encoders.take(Coding::Zstd))
            .collect();
        assert_eq!(taken.len(), 7);

        taken.pop();
        assert!(encoders.take(Coding::Gzip).is_some());
    }
}
