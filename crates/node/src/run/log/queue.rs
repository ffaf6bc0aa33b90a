//! The log lines that wait for their output, and the count of those that never reach it.
//!
//! `tracing_appender` would not do: it counts no failed write, drops the newest lines, and prints to
//! standard output if it is full at the exit.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem::take;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// About 20,000 lines, which outlasts the restart of a log collector. Beyond it the oldest lines are
/// dropped, because the last ones explain an exit.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// An output that is stuck delays an exit by less than a second.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(800);

/// How often a quiet node tries to report dropped lines.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Any thread adds lines without waiting for the output, and one thread writes them.
pub(super) struct Queue {
    state: Mutex<State>,
    has_lines: Condvar,
    is_written: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    /// The sum of the lengths of `lines`.
    bytes: usize,
    /// The lines before `lines` for which there was no room.
    dropped: u64,
    /// True while the writer has lines that it has taken out.
    is_writing: bool,
    /// True if a flush has timed out on the lines that the writer has.
    is_stuck: bool,
}

impl Queue {
    pub(super) const fn new() -> Self {
        let state = State {
            lines: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            is_writing: false,
            is_stuck: false,
        };
        Self { state: Mutex::new(state), has_lines: Condvar::new(), is_written: Condvar::new() }
    }

    pub(super) fn push(&self, line: Vec<u8>) {
        let mut state = self.state.lock();
        while state.bytes + line.len() > QUEUED_BYTES_MAX
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.has_lines.notify_one();
    }

    /// Waits until each line is written or dropped. It waits only once for an output that is stuck.
    pub(super) fn flush(&self) {
        let mut state = self.state.lock();
        let must_wait =
            |state: &mut State| !state.is_stuck && (state.is_writing || !state.lines.is_empty());
        if self.is_written.wait_while_for(&mut state, must_wait, FLUSH_TIMEOUT).timed_out() {
            state.is_stuck = true;
        }
    }

    /// Writes the lines for ever. `dropped_line` words the line that stands for the dropped ones.
    pub(super) fn write_to(&self, stream: impl Write, dropped_line: impl Fn(u64) -> String) {
        let mut output = Output { stream, dropped_line, dropped: 0, is_inside_line: false };
        loop {
            let (dropped, lines) = self.take_lines(output.dropped > 0);
            output.dropped += dropped;
            output.report_dropped();
            for line in lines {
                output.write(&line);
            }
        }
    }

    /// Waits for lines, and returns them after the number of those dropped before them.
    fn take_lines(&self, must_retry: bool) -> (u64, VecDeque<Vec<u8>>) {
        let mut state = self.state.lock();
        state.is_writing = false;
        state.is_stuck = false;
        self.is_written.notify_all();
        let is_empty = |state: &mut State| state.lines.is_empty();
        if must_retry {
            self.has_lines.wait_while_for(&mut state, is_empty, RETRY_INTERVAL);
        } else {
            self.has_lines.wait_while(&mut state, is_empty);
        }
        state.is_writing = true;
        state.bytes = 0;
        (take(&mut state.dropped), take(&mut state.lines))
    }
}

/// The subscriber writes each line with one call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Output<W, F> {
    stream: W,
    dropped_line: F,
    /// The dropped lines that are not reported yet.
    dropped: u64,
    /// True if the stream has taken only a part of the last line.
    is_inside_line: bool,
}

impl<W: Write, F: Fn(u64) -> String> Output<W, F> {
    fn write(&mut self, line: &[u8]) {
        self.report_dropped();
        if self.try_write(line).is_err() {
            self.dropped += 1;
        }
    }

    fn report_dropped(&mut self) {
        if self.dropped > 0 && self.try_write((self.dropped_line)(self.dropped).as_bytes()).is_ok()
        {
            self.dropped = 0;
        }
    }

    fn try_write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_inside_line {
            self.stream.write_all(b"\n")?;
            self.is_inside_line = false;
        }
        let written = self.stream.write(line)?;
        let result = self.stream.write_all(&line[written..]);
        self.is_inside_line = result.is_err();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    fn dropped_line(count: u64) -> String {
        format!("dropped {count}\n")
    }

    #[test]
    fn a_pipe_that_is_read_again_gets_the_newest_lines_and_the_number_of_the_others() {
        const LINE_BYTES: usize = 1024;
        const LINES: usize = 4 * QUEUED_BYTES_MAX / LINE_BYTES;
        static QUEUE: Queue = Queue::new();
        let (reader, writer) = io::pipe().unwrap();
        std::thread::spawn(|| QUEUE.write_to(writer, dropped_line));
        for number in 0..LINES {
            QUEUE.push(format!("{number:0width$}\n", width = LINE_BYTES - 1).into_bytes());
        }
        QUEUE.flush();

        let mut lines = BufReader::new(reader).lines();
        let mut next = 0;
        let mut received = 0;
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            if let Some(count) = line.strip_prefix("dropped ") {
                next += count.parse::<usize>().unwrap();
            } else {
                assert_eq!(line.parse(), Ok(next));
                next += 1;
                received += LINE_BYTES;
            }
        }
        assert_eq!(next, LINES);
        // The writer has a full queue at most, and the pipe less than that.
        assert!((QUEUED_BYTES_MAX..3 * QUEUED_BYTES_MAX).contains(&received), "{received}");
    }

    #[test]
    fn the_report_after_a_full_disk_has_a_line_of_its_own() {
        let mut before = [0; 6];
        let mut after = [0; 16];
        let mut output =
            Output { stream: &mut before[..], dropped_line, dropped: 0, is_inside_line: false };
        for line in ["one\n", "two\n", "three\n"] {
            output.write(line.as_bytes());
        }
        output.stream = &mut after;
        output.write(b"four\n");
        assert_eq!([&before[..], &after].concat(), b"one\ntw\ndropped 2\nfour\n");
    }
}
