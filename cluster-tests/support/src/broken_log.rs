//! Outputs that take no line, for the log of a process.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

/// Why a log cannot be written.
#[derive(Clone, Copy, Debug)]
pub enum BrokenLog {
    FullDisk,
    /// The reader of the pipe has gone.
    Closed,
    /// The reader has stopped reading, and the buffer is full.
    Unread,
}

impl BrokenLog {
    pub const ALL: [Self; 3] = [Self::FullDisk, Self::Closed, Self::Unread];

    /// Returns the output, and a reader that must stay open while the process runs.
    pub(crate) fn open(self) -> io::Result<(OwnedFd, Option<OwnedFd>)> {
        match self {
            Self::FullDisk => Ok((File::options().write(true).open("/dev/full")?.into(), None)),
            Self::Closed => Ok((io::pipe()?.1.into(), None)),
            Self::Unread => {
                // A socket, as for journald, because it can be filled without blocking.
                let (mut writer, reader) = UnixStream::pair()?;
                writer.set_nonblocking(true)?;
                while writer.write(b"\n").is_ok() {}
                writer.set_nonblocking(false)?;
                Ok((writer.into(), Some(reader.into())))
            }
        }
    }
}
