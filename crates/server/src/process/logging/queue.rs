//! Keeps a stalled reader of standard error from blocking the threads that log.
//!
//! Lines wait in a bounded queue for a writer thread. If the queue is full, they are dropped and
//! counted. A crash loses the queued lines. A regular file has no reader to wait for, so it is
//! written directly.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use jeton_storage::background;
use parking_lot::{Condvar, Mutex};
use rustix::fs::FileType;

const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long an exiting process waits for its last lines to be read.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Unset if lines are written directly.
static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// Waits briefly until all log lines are written. Returns `false` if the reader of standard error
/// has stalled, so that printing anything there would block.
pub fn flush() -> bool {
    QUEUE.get().is_none_or(LogQueue::flush)
}

/// Returns the number of lines that this process has dropped.
pub(crate) fn lost_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.content.lock().lost_lines)
}

/// Starts the writer thread, unless standard error is a regular file.
pub(super) fn start() -> io::Result<()> {
    let status = rustix::fs::fstat(io::stderr());
    if status.is_ok_and(|status| FileType::from_raw_mode(status.st_mode).is_file()) {
        return Ok(());
    }

    background::worker("jeton-stderr", background::OnPanic::Restart, || QUEUE.wait().run_writer())?;
    let queue = QUEUE.get_or_init(LogQueue::default);

    // The default panic hook prints to standard error. If the reader has stalled, that would block
    // the panicking thread forever, so queue the message instead.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if queue.flush() {
            print_panic(panic);
        } else {
            queue.push(format!("{panic}\n").as_bytes());
        }
    }));
    Ok(())
}

/// Queues a log line, or writes it directly if there is no writer thread.
pub(super) fn write(line: &[u8]) -> io::Result<()> {
    let Some(queue) = QUEUE.get() else { return io::stderr().write_all(line) };
    queue.push(line);
    Ok(())
}

#[derive(Default)]
struct LogQueue {
    content: Mutex<QueueContent>,
    line_queued: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct QueueContent {
    lines: VecDeque<Vec<u8>>,
    /// The size of the queued lines, and of the line that is being written.
    bytes: usize,
    lost_lines: u64,
}

impl LogQueue {
    fn push(&self, line: &[u8]) {
        let mut content = self.content.lock();
        if content.bytes + line.len() > QUEUED_BYTES_MAX {
            content.lost_lines += 1;
            return;
        }
        content.bytes += line.len();
        content.lines.push_back(line.to_vec());
        self.line_queued.notify_one();
    }

    fn flush(&self) -> bool {
        let mut content = self.content.lock();
        self.drained.wait_while_for(&mut content, |content| content.bytes > 0, FLUSH_TIMEOUT);
        content.bytes == 0
    }

    fn wait_for_line(&self) -> Vec<u8> {
        let mut content = self.content.lock();
        loop {
            match content.lines.pop_front() {
                Some(line) => return line,
                None => self.line_queued.wait(&mut content),
            }
        }
    }

    /// Writes queued lines forever. Whenever the queue runs empty, wakes the threads that wait in
    /// `flush`, and logs how many lines were dropped since the last such warning.
    fn run_writer(&self) {
        let mut reported_losses = 0;
        loop {
            let line = self.wait_for_line();
            let result = io::stderr().write_all(&line);

            let mut content = self.content.lock();
            content.bytes -= line.len();
            if result.is_err() {
                content.lost_lines += 1;
            }
            if content.bytes > 0 {
                continue;
            }

            self.drained.notify_all();
            let new_losses = content.lost_lines - reported_losses;
            // The warning below goes through this queue, so release the lock first.
            drop(content);

            if new_losses > 0 && result.is_ok() {
                reported_losses += new_losses;
                tracing::warn!(
                    lines = new_losses,
                    "log lines were dropped: check the program that reads them"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_and_counts_new_lines() {
        let queue = LogQueue::default();
        for number in 0..5 {
            queue.push(&vec![number; QUEUED_BYTES_MAX / 2]);
        }
        assert_eq!(queue.content.lock().lost_lines, 3);
        assert_eq!(queue.wait_for_line()[0], 0);
    }
}
