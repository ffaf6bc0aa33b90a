//! The threads on which Lua runs.
//!
//! One thread has the *queue*, and runs quick scripts one after the other: it is awake already, and its
//! memory is in the processor's cache. Lua 5.1 cannot pause inside `pcall`, so a script that waits or
//! computes for long keeps its thread. That thread passes the queue on to another one.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::ScriptError;
use super::interpreter::Interpreter;
use crate::limits::{SCRIPT_STACK_BYTES, SCRIPTS_AT_ONCE_MAX};

/// Threads start when they are needed, and then stay until this is dropped.
pub(super) struct Workers {
    /// `None` before the first script.
    tasks: Mutex<Option<Sender<Task>>>,
    idle: Arc<IdleThreads>,
    permits: Arc<Semaphore>,
}

/// The right to run one script.
pub(super) struct Worker {
    tasks: Sender<Task>,
    permit: OwnedSemaphorePermit,
}

/// What a thread knows of the others.
pub(super) struct Thread {
    /// `None` once it has passed the queue on.
    queue: RefCell<Option<Queue>>,
    idle: Weak<IdleThreads>,
}

struct Task {
    work: Box<dyn FnOnce(&mut Interpreter) + Send>,
    permit: OwnedSemaphorePermit,
}

type Queue = Receiver<Task>;

/// Each waits until it is sent the queue.
type IdleThreads = Mutex<Vec<Sender<Queue>>>;

impl Default for Workers {
    fn default() -> Self {
        let permits = Arc::new(Semaphore::new(SCRIPTS_AT_ONCE_MAX));
        Self { tasks: Mutex::default(), idle: Arc::default(), permits }
    }
}

impl Workers {
    pub(super) async fn take(&self, wait_max: Duration) -> Result<Worker, ScriptError> {
        let Ok(Ok(permit)) = timeout(wait_max, self.permits.clone().acquire_owned()).await else {
            return Err(ScriptError::Busy);
        };
        let mut known = self.tasks.lock();
        if let Some(tasks) = known.clone() {
            return Ok(Worker { tasks, permit });
        }
        let (tasks, queue) = channel();
        let first = start_thread(&self.idle).map_err(|_| ScriptError::Busy)?;
        let _ = first.send(queue);
        Ok(Worker { tasks: known.insert(tasks).clone(), permit })
    }
}

impl Worker {
    pub(super) async fn run<R: Send + 'static>(
        self,
        work: impl FnOnce(&mut Interpreter) -> R + Send + 'static,
    ) -> Result<R, ScriptError> {
        let (sender, result) = oneshot::channel();
        let work = Box::new(|lua: &mut Interpreter| drop(sender.send(work(lua))));
        // If no thread takes it, the result says so.
        let _ = self.tasks.send(Task { work, permit: self.permit });
        result.await.map_err(|_| ScriptError::Failed("the interpreter has stopped".to_owned()))
    }
}

impl Thread {
    /// Lets another thread run the next scripts. If none can start, they wait for this one.
    pub(super) fn pass_queue_on(&self) {
        let mut own = self.queue.borrow_mut();
        let Some(idle) = self.idle.upgrade().filter(|_| own.is_some()) else { return };
        let waiting = idle.lock().pop();
        if let Some(next) = waiting.or_else(|| start_thread(&idle).ok())
            && let Some(queue) = own.take()
        {
            let _ = next.send(queue);
        }
    }

    /// Returns `None` when the [`Workers`] are dropped.
    fn run(self: Rc<Self>, first: &Receiver<Queue>) -> Option<()> {
        let mut interpreter = Interpreter::new(self.clone());
        self.queue.replace(Some(first.recv().ok()?));
        loop {
            let Task { work, permit } = self.queue.borrow().as_ref()?.recv().ok()?;
            work(&mut interpreter);
            if self.queue.borrow().is_none() {
                let (sender, next) = channel();
                self.idle.upgrade()?.lock().push(sender);
                // Only now, or the next script could start a thread too many.
                drop(permit);
                self.queue.replace(Some(next.recv().ok()?));
            }
        }
    }
}

impl Drop for Thread {
    /// The panic of one script must not end all later ones.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.pass_queue_on();
        }
    }
}

fn start_thread(idle: &Arc<IdleThreads>) -> io::Result<Sender<Queue>> {
    let (sender, first) = channel();
    let idle = Arc::downgrade(idle);
    let builder = std::thread::Builder::new().name("lua".to_owned());
    let run = move || Rc::new(Thread { queue: RefCell::default(), idle }).run(&first);
    builder.stack_size(SCRIPT_STACK_BYTES).spawn(run)?;
    Ok(sender)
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

    async fn run<R: Send + 'static>(
        workers: &Workers,
        work: impl FnOnce(&mut Interpreter) -> R + Send + 'static,
    ) -> Result<R, ScriptError> {
        workers.take(Duration::MAX).await?.run(work).await
    }

    fn evaluate(lua: &mut Interpreter, text: &str) -> bool {
        let digest = resp::script_digest(text.as_bytes());
        let script = resp::Script { digest, text: None, keys: Vec::new(), arguments: Vec::new() };
        lua.run_without_port(text.as_bytes(), &script).is_ok()
    }

    /// True if the next work runs on another thread than this one.
    async fn passes_queue_on(work: impl FnOnce(&mut Interpreter) + Send + 'static) -> bool {
        let workers = Workers::default();
        let first = run(&workers, |lua| {
            work(lua);
            std::thread::current().id()
        });
        let (first, next) = tokio::join!(first, run(&workers, |_| std::thread::current().id()));
        first.unwrap() != next.unwrap()
    }

    #[tokio::test]
    async fn bound_quick_script_time() {
        assert!(passes_queue_on(|lua| assert!(!evaluate(lua, "while true do end"))).await);
    }

    #[tokio::test]
    async fn bound_brief_steps_max() {
        let search = "return string.find(string.rep('a', 1000), '.-b')";
        assert!(passes_queue_on(|lua| assert!(evaluate(lua, search))).await);
    }

    #[tokio::test]
    async fn bound_brief_text_bytes_max() {
        for (bytes, passes) in [(8 << 10, false), ((8 << 10) + 1, true)] {
            let compile =
                move |lua: &mut Interpreter| lua.check_syntax(&vec![b' '; bytes]).unwrap();
            assert_eq!(passes_queue_on(compile).await, passes);
        }
    }

    #[tokio::test]
    async fn scripts_run_after_a_panic() {
        let workers = Workers::default();
        assert!(run(&workers, |_| panic!("a bug")).await.is_err());
        assert!(run(&workers, |lua| evaluate(lua, "return 1")).await.unwrap());
    }
}
