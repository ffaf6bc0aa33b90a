//! The threads on which Lua runs. Lua 5.1 cannot pause inside `pcall`, so a script keeps its thread
//! while it waits for the reply to a command.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use resp::{Reply, Request, Script};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::ScriptError;
use super::interpreter::Interpreter;
use crate::limits::{SCRIPT_STACK_BYTES, SCRIPTS_AT_ONCE_MAX};

/// Threads start when they are needed, and then stay.
pub(super) struct Workers {
    idle: Mutex<Vec<Thread>>,
    permits: Semaphore,
}

/// A thread that one client has for itself. Dropping it in the middle of a script stops the script.
pub(super) struct Worker<'a> {
    workers: &'a Workers,
    /// `None` only while it is dropped.
    thread: Option<Thread>,
    is_running: bool,
    _permit: SemaphorePermit<'a>,
}

pub(super) enum Task {
    /// Only checks the syntax.
    Compile(Bytes),
    /// The text, and the arguments.
    Run(Bytes, Script),
}

pub(super) enum Output {
    /// The script waits for the reply to this command.
    Command(Request),
    Done(Result<Reply, ScriptError>),
}

/// The channels of a thread, which ends when they close. Each holds at most one message.
struct Thread {
    tasks: mpsc::Sender<Task>,
    replies: mpsc::Sender<Reply>,
    outputs: UnboundedReceiver<Output>,
}

/// How a script on its thread runs commands.
pub(super) struct Port {
    outputs: UnboundedSender<Output>,
    replies: mpsc::Receiver<Reply>,
}

impl Default for Workers {
    fn default() -> Self {
        Self { idle: Mutex::default(), permits: Semaphore::new(SCRIPTS_AT_ONCE_MAX) }
    }
}

impl Workers {
    pub(super) async fn take(&self, wait_max: Duration) -> Result<Worker<'_>, ScriptError> {
        let Ok(Ok(permit)) = timeout(wait_max, self.permits.acquire()).await else {
            return Err(ScriptError::Busy);
        };
        let idle = self.idle.lock().pop();
        let thread = match idle {
            Some(thread) => thread,
            None => Thread::start().map_err(|_| ScriptError::Busy)?,
        };
        Ok(Worker { workers: self, thread: Some(thread), is_running: false, _permit: permit })
    }
}

impl Worker<'_> {
    pub(super) async fn begin(&mut self, task: Task) -> Output {
        self.is_running = true;
        if let Some(thread) = &self.thread {
            // If the thread has ended, its output says so.
            let _ = thread.tasks.send(task);
        }
        self.output().await
    }

    /// Answers the last [`Output::Command`].
    pub(super) async fn resume(&mut self, reply: Reply) -> Output {
        if let Some(thread) = &self.thread {
            let _ = thread.replies.send(reply);
        }
        self.output().await
    }

    async fn output(&mut self) -> Output {
        if let Some(thread) = &mut self.thread
            && let Some(output) = thread.outputs.recv().await
        {
            self.is_running = matches!(output, Output::Command(_));
            return output;
        }
        Output::Done(Err(ScriptError::Failed("the interpreter has stopped".to_owned())))
    }
}

impl Drop for Worker<'_> {
    fn drop(&mut self) {
        if !self.is_running {
            self.workers.idle.lock().extend(self.thread.take());
        }
    }
}

impl Thread {
    fn start() -> io::Result<Self> {
        let (tasks, task_receiver) = mpsc::channel();
        let (replies, reply_receiver) = mpsc::channel();
        let (output_sender, outputs) = unbounded_channel();
        let port = Port { outputs: output_sender, replies: reply_receiver };
        let builder = std::thread::Builder::new().name("lua".to_owned());
        builder.stack_size(SCRIPT_STACK_BYTES).spawn(move || work(&task_receiver, port))?;
        Ok(Self { tasks, replies, outputs })
    }
}

impl Port {
    /// `None` if the script must stop.
    pub(super) fn call(&self, request: Request) -> Option<Reply> {
        self.outputs.send(Output::Command(request)).ok()?;
        self.replies.recv().ok()
    }
}

fn work(tasks: &mpsc::Receiver<Task>, port: Port) {
    let outputs = port.outputs.clone();
    let mut interpreter = Interpreter::new(port);
    for task in tasks {
        let result = interpreter.run(&task);
        if outputs.send(Output::Done(result)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bound_scripts_at_once_max() {
        let workers = Workers::default();
        let mut taken = Vec::new();
        for _ in 0..SCRIPTS_AT_ONCE_MAX {
            taken.push(workers.take(Duration::ZERO).await.unwrap());
        }
        assert!(matches!(workers.take(Duration::ZERO).await, Err(ScriptError::Busy)));
        taken.pop();
        assert!(workers.take(Duration::ZERO).await.is_ok());
    }
}
