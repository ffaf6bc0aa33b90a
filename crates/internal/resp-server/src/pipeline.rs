//! The commands of one connection that have no reply yet, and the replies that are not sent yet.
//!
//! Some clients send the commands of all their requests through one connection. So commands for
//! different names run at the same time. Commands for one name run in order, and replies keep the
//! order of their commands. A command frees its names before its deferred writes are confirmed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Join, Ready, join, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use resp::{Command, Condition, KeyCommand, KeyspaceCommand, Protocol, Reply};

use crate::limits::{BUFFERED_BYTES_MAX, IN_FLIGHT_MAX, READ_BYTES, SHORT_REPLY_BYTES_MAX};
use crate::repeats::{self, Batch};

/// What a command takes in memory besides its arguments and its future: entries in the queues.
const COMMAND_OVERHEAD_BYTES: usize = 256;

/// A key: its database and its name.
pub(crate) type Name = (u8, Bytes);

/// Waits for the deferred writes of a command. It returns the error that replaces the reply.
pub(crate) type Confirmation = BoxFuture<'static, Option<Reply>>;

/// Lets a confirmation end although it waits for later commands.
pub(crate) type Unblock = Box<dyn Fn() + Send + Sync>;

/// The order of a command among those for other names. A client that saves a session and then frees
/// its lock relies on the next holder finding that session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Free,
    /// It stores a string or fields.
    Saves,
    /// It may take or free a lock, so it waits for the replies to all earlier saves.
    FollowsSaves,
}

impl Order {
    pub(crate) fn of(command: &Command) -> Self {
        use KeyCommand::{Delete, HashSet, HashSetMany, Script, Set, SetIfAbsent};
        match command {
            Command::Key(
                _,
                Delete | Script(_) | SetIfAbsent(_) | Set(_, Condition::IfAbsent, _),
            )
            | Command::Keyspace(KeyspaceCommand::Script(_)) => Self::FollowsSaves,
            Command::Key(_, Set(..) | HashSet(_) | HashSetMany(_)) => Self::Saves,
            Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => Self::Free,
        }
    }
}

/// A command that has not begun.
pub(crate) struct Job {
    /// `None` if the command must run alone.
    pub(crate) name: Option<Name>,
    /// The other keys of a script. They differ from each other and from `name`.
    pub(crate) further_names: Vec<Name>,
    /// The memory that its arguments take.
    pub(crate) size: usize,
    pub(crate) protocol: Protocol,
    pub(crate) work: BoxFuture<'static, Reply>,
    pub(crate) confirmation: Option<Confirmation>,
    pub(crate) unblock: Option<Unblock>,
    pub(crate) order: Order,
    /// True if the [`Batch`] has been told that this command must not run twice.
    pub(crate) is_unrepeatable: bool,
}

impl Job {
    pub(crate) fn new(
        name: Option<Name>,
        size: usize,
        protocol: Protocol,
        work: BoxFuture<'static, Reply>,
    ) -> Self {
        Self {
            name,
            further_names: Vec::new(),
            size,
            protocol,
            work,
            confirmation: None,
            unblock: None,
            order: Order::Free,
            is_unrepeatable: false,
        }
    }
}

/// A command that waits for earlier commands.
struct Blocked {
    job: Job,
    /// How many of its names those commands still use, plus one while it follows a save.
    obstacles: usize,
}

/// What the pipeline remembers about a running command.
struct Ticket {
    /// Position among the replies of the connection.
    number: u64,
    /// Its name and its further names; `None` once only its confirmation is left.
    names: Option<(Option<Name>, Vec<Name>)>,
    size: usize,
    /// The memory of a reply that waits for the confirmation.
    reply_bytes: usize,
    protocol: Protocol,
    confirmation: Option<Confirmation>,
    unblock: Option<Unblock>,
    is_unrepeatable: bool,
}

#[derive(Default)]
pub(crate) struct Pipeline {
    pub(crate) batch: Batch,
    /// Replies that are next in order.
    output: Vec<u8>,
    /// How much of `output` is sent.
    sent: usize,
    /// One entry for each command from the first without a reply on.
    replies: VecDeque<Option<Vec<u8>>>,
    /// The number of the first entry of `replies`.
    first: u64,
    running: FuturesUnordered<Join<Ready<Ticket>, BoxFuture<'static, Reply>>>,
    /// Each name with an unfinished command, and the numbers of the commands that wait for that one.
    busy: BTreeMap<Option<Name>, VecDeque<u64>>,
    blocked: BTreeMap<u64, Blocked>,
    /// The saves without a reply, and the commands that wait for them.
    saves: BTreeSet<u64>,
    after_saves: VecDeque<u64>,
    /// The commands whose replies wait for the end of their transaction.
    held: BTreeMap<u64, Unblock>,
    /// Commands that wait only for room for their reply.
    runnable: BTreeMap<u64, Job>,
    /// The memory of unfinished commands.
    commands_bytes: usize,
    /// The memory of the entries of `replies`.
    replies_bytes: usize,
}

impl Pipeline {
    /// True if every command has its reply.
    pub(crate) fn is_idle(&self) -> bool {
        self.replies.is_empty()
    }

    /// False if the commands without a reply wait only for their confirmations.
    pub(crate) fn is_working(&self) -> bool {
        !self.busy.is_empty()
    }

    /// The next command lacks room. If the first reply waits for later commands, it must stop that.
    pub(crate) fn unblock(&mut self) {
        let is_exclusive = self.busy.contains_key(&None);
        if let Some(unblock) = self.held.get(&self.first).filter(|_| !is_exclusive) {
            unblock();
        }
    }

    /// The number of commands from the first one without a reply on.
    pub(crate) fn len(&self) -> usize {
        self.replies.len()
    }

    /// True if so many further commands may begin.
    pub(crate) fn has_room_for(&self, commands: usize) -> bool {
        let is_exclusive = !self.is_idle() && self.busy.contains_key(&None);
        self.replies.len() + commands <= IN_FLIGHT_MAX
            && self.commands_bytes + self.unsent_bytes() < BUFFERED_BYTES_MAX
            && !is_exclusive
    }

    /// The size of all replies that the client has yet to take.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.len() - self.sent + self.replies_bytes
    }

    /// The memory that the pipeline takes, in bytes.
    pub(crate) fn size(&self) -> usize {
        // The queue keeps its capacity after a long pipeline.
        let queue = self.replies.capacity() * size_of::<Vec<u8>>();
        self.commands_bytes + self.replies_bytes + self.output.capacity() + queue
    }

    /// Adds a reply that needs no work.
    pub(crate) fn reply(&mut self, reply: &Reply, protocol: Protocol) {
        self.reply_with(|output| reply.encode(protocol, output));
    }

    /// Adds what `encode` writes, after the replies of all earlier commands.
    pub(crate) fn reply_with<R>(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        if self.is_idle() {
            return encode(&mut self.output);
        }
        let mut encoded = Vec::new();
        let result = encode(&mut encoded);
        if !encoded.is_empty() {
            self.replies_bytes += encoded.capacity();
            self.replies.push_back(Some(encoded));
        }
        result
    }

    /// True if a command for this name is unfinished.
    pub(crate) fn is_busy(&self, database: u8, name: &Bytes) -> bool {
        !self.is_idle() && self.busy.contains_key(&Some((database, name.clone())))
    }

    /// Adds a command. One without a name needs a pipeline that is not [working](Self::is_working).
    pub(crate) fn submit(&mut self, mut job: Job) {
        debug_assert!(job.name.is_some() || !self.is_working());
        job.size +=
            size_of_val(&*job.work) + COMMAND_OVERHEAD_BYTES * (1 + job.further_names.len());
        self.commands_bytes += job.size;
        let number = self.first + self.replies.len() as u64;
        self.replies.push_back(None);
        let mut obstacles = usize::from(!self.claim(job.name.clone(), number));
        for name in &job.further_names {
            obstacles += usize::from(!self.claim(Some(name.clone()), number));
        }
        match job.order {
            Order::Saves => drop(self.saves.insert(number)),
            Order::FollowsSaves if !self.saves.is_empty() => {
                self.after_saves.push_back(number);
                obstacles += 1;
            }
            Order::FollowsSaves | Order::Free => {}
        }
        if obstacles == 0 {
            self.start(number, job);
        } else {
            self.blocked.insert(number, Blocked { job, obstacles });
        }
    }

    /// Waits until a command has finished, and returns what the client can be sent meanwhile.
    /// The future is pending while no command runs.
    pub(crate) fn split(&mut self) -> (impl Future<Output = Finished> + '_, &[u8]) {
        let running = &mut self.running;
        let finished = async move {
            match running.next().await {
                Some((ticket, reply)) => Finished(ticket, reply),
                None => std::future::pending().await,
            }
        };
        (finished, &self.output[self.sent..])
    }

    /// Takes the reply of a command, and starts the commands that have waited for it.
    pub(crate) fn handle_finished(&mut self, Finished(ticket, reply): Finished) {
        self.finish(ticket, reply);
        self.start_runnable();
    }

    /// The client has taken this many bytes.
    pub(crate) fn handle_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        // Moving the rest only now and then keeps the cost for each byte constant.
        if self.sent >= self.output.len() / 2 {
            self.output.drain(..self.sent);
            self.output.shrink_to(READ_BYTES.max(self.output.len()));
            self.sent = 0;
        }
        self.start_runnable();
    }

    /// Waits for the commands that have begun, because some have several steps. Drops the others,
    /// and all replies.
    pub(crate) fn abandon(self) -> impl Future<Output = ()> {
        self.running.for_each(|_| ready(()))
    }

    /// Gives a name to the command with this number. False if the command must wait for it.
    fn claim(&mut self, name: Option<Name>, number: u64) -> bool {
        match self.busy.entry(name) {
            Entry::Occupied(mut waiting) => {
                waiting.get_mut().push_back(number);
                false
            }
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                true
            }
        }
    }

    /// Passes a name on to the next command that waits for it.
    fn release(&mut self, name: Option<Name>) {
        let Entry::Occupied(mut waiting) = self.busy.entry(name) else { return };
        let Some(number) = waiting.get_mut().pop_front() else {
            waiting.remove();
            return;
        };
        self.remove_obstacle(number);
    }

    fn remove_obstacle(&mut self, number: u64) {
        if let Entry::Occupied(mut next) = self.blocked.entry(number) {
            next.get_mut().obstacles -= 1;
            if next.get().obstacles == 0 {
                self.runnable.insert(number, next.remove().job);
            }
        }
    }

    /// A read is ready at once on a node that has the key. Its reply then counts before the next
    /// command begins.
    fn start(&mut self, number: u64, job: Job) {
        let Job { name, further_names, size, protocol, mut work, confirmation, unblock, .. } = job;
        let ticket = Ticket {
            number,
            names: Some((name, further_names)),
            size,
            reply_bytes: 0,
            protocol,
            confirmation,
            unblock,
            is_unrepeatable: job.is_unrepeatable,
        };
        match (&mut work).now_or_never() {
            Some(reply) => self.finish(ticket, reply),
            None => self.running.push(join(ready(ticket), work)),
        }
    }

    fn start_runnable(&mut self) {
        loop {
            let unsent = self.unsent_bytes();
            let Some(next) = self.runnable.first_entry() else { return };
            // Later replies cannot be sent before that of the first command.
            let is_blocking = *next.key() == self.first && self.output.is_empty();
            if unsent >= BUFFERED_BYTES_MAX && !is_blocking {
                return self.unblock();
            }
            let (number, job) = next.remove_entry();
            self.start(number, job);
        }
    }

    fn finish(&mut self, mut ticket: Ticket, mut reply: Reply) {
        if let Some((name, further_names)) = ticket.names.take() {
            self.release(name);
            for name in further_names {
                self.release(Some(name));
            }
        }
        if let Some(mut confirmation) = ticket.confirmation.take() {
            let Some(error) = (&mut confirmation).now_or_never() else {
                let mut encoded = Vec::new();
                reply.encode(ticket.protocol, &mut encoded);
                ticket.reply_bytes = encoded.len();
                self.replies_bytes += ticket.reply_bytes;
                self.held.extend(ticket.unblock.take().map(|unblock| (ticket.number, unblock)));
                let confirmed = confirmation.map(|error| confirmed_reply(reply, error));
                return self.running.push(join(ready(ticket), confirmed.boxed()));
            };
            reply = confirmed_reply(reply, error);
        }
        let Ticket { number, size, reply_bytes, protocol, is_unrepeatable, .. } = ticket;
        self.held.remove(&number);
        if self.saves.remove(&number) {
            let first_save = self.saves.first().copied().unwrap_or(u64::MAX);
            while let Some(next) = self.after_saves.pop_front_if(|next| *next < first_save) {
                self.remove_obstacle(next);
            }
        }
        let reply = self.batch.handle_reply(reply, is_unrepeatable);
        self.commands_bytes -= size;
        self.replies_bytes -= reply_bytes;
        if number > self.first {
            let mut encoded = Vec::new();
            reply.encode(protocol, &mut encoded);
            self.replies_bytes += encoded.capacity();
            self.replies[(number - self.first) as usize] = Some(encoded);
            return;
        }
        let start = self.output.len();
        reply.encode(protocol, &mut self.output);
        // The spare capacity after a long list would count towards the budget.
        let is_long = self.output.len() - start > SHORT_REPLY_BYTES_MAX;
        self.output.shrink_to(if is_long { 0 } else { 2 * BUFFERED_BYTES_MAX });
        self.replies.pop_front();
        self.first += 1;
        while let Some(encoded) = self.replies.front_mut().and_then(Option::take) {
            self.replies_bytes -= encoded.capacity();
            self.output.extend_from_slice(&encoded);
            self.replies.pop_front();
            self.first += 1;
        }
    }
}

/// The `error` of a confirmation replaces the reply. But if nothing was stored because the command has
/// failed, its own error names the cause.
pub(crate) fn confirmed_reply(reply: Reply, error: Option<Reply>) -> Reply {
    match (&reply, error) {
        (Reply::Error(_), Some(error)) if repeats::has_not_run(&error) => reply,
        (_, error) => error.unwrap_or(reply),
    }
}

/// A command with its reply.
pub(crate) struct Finished(Ticket, Reply);

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::sync::oneshot;

    use super::*;

    /// A pipeline whose commands end when the test says so.
    #[derive(Default)]
    struct Scripted {
        pipeline: Pipeline,
        begun: Arc<Mutex<Vec<i64>>>,
    }

    impl Scripted {
        fn submit(&mut self, names: &[&'static str], id: i64) -> oneshot::Sender<()> {
            let (release, released) = oneshot::channel();
            let begun = self.begun.clone();
            self.submit_work(names, async move {
                begun.lock().push(id);
                let _ = released.await;
                Reply::Integer(id)
            });
            release
        }

        fn submit_work(
            &mut self,
            names: &[&'static str],
            work: impl Future<Output = Reply> + Send + 'static,
        ) {
            let mut names = names.iter().map(|name| (0, Bytes::from(*name)));
            let job = Job::new(names.next(), 0, Protocol::Resp2, work.boxed());
            self.pipeline.submit(Job { further_names: names.collect(), ..job });
        }

        /// Handles all that has finished, and takes the output.
        fn output(&mut self) -> String {
            while let Some(Some((ticket, reply))) = self.pipeline.running.next().now_or_never() {
                self.pipeline.handle_finished(Finished(ticket, reply));
            }
            let output = String::from_utf8(self.pipeline.split().1.to_vec()).unwrap();
            self.pipeline.handle_sent(output.len());
            output.replace("\r\n", "")
        }
    }

    #[test]
    fn names_run_at_once_but_one_name_and_the_replies_stay_in_order() {
        let mut script = Scripted::default();
        let slow = script.submit(&["a"], 1);
        drop(script.submit(&["a"], 2));
        drop(script.submit(&["b"], 3));
        script.pipeline.reply(&Reply::Integer(4), Protocol::Resp2);
        assert_eq!(script.output(), "");
        assert_eq!(*script.begun.lock(), [1, 3]);
        drop(slow);
        assert_eq!(script.output(), ":1:2:3:4");
        assert!(script.pipeline.is_idle() && script.pipeline.busy.is_empty());
        assert!(script.pipeline.size() <= READ_BYTES);
    }

    #[test]
    fn a_command_with_two_names_keeps_its_order_in_both_and_delays_no_other() {
        let mut script = Scripted::default();
        let [first, second] = [script.submit(&["a"], 1), script.submit(&["b"], 2)];
        let both = script.submit(&["a", "b"], 3);
        drop(script.submit(&["b"], 4));
        drop(script.submit(&["c", "d"], 5));
        drop(first);
        assert_eq!(script.output(), ":1");
        assert_eq!(*script.begun.lock(), [1, 2, 5]);
        drop(second);
        assert_eq!(script.output(), ":2");
        assert_eq!(*script.begun.lock(), [1, 2, 5, 3]);
        drop(both);
        assert_eq!(script.output(), ":3:4:5");
        assert!(script.pipeline.busy.is_empty() && script.pipeline.blocked.is_empty());
    }

    #[test]
    fn a_reply_waits_for_its_confirmation_but_the_next_command_does_not() {
        for (error, output) in [(None, ":1:2"), (Some(Reply::Integer(-1)), ":-1:2")] {
            let mut script = Scripted::default();
            let (confirm, confirmed) = oneshot::channel();
            let work = ready(Reply::Integer(1)).boxed();
            let job = Job::new(Some((0, "a".into())), 0, Protocol::Resp2, work);
            let confirmation = Some(confirmed.map(Result::unwrap).boxed());
            script.pipeline.submit(Job { confirmation, ..job });
            drop(script.submit(&["a"], 2));
            assert_eq!(script.output(), "");
            assert_eq!(*script.begun.lock(), [2]);
            assert!(confirm.send(error).is_ok());
            assert_eq!(script.output(), output);
            assert!(script.pipeline.is_idle() && script.pipeline.unsent_bytes() == 0);
        }
    }

    #[test]
    fn a_lock_is_freed_only_after_the_earlier_saves_of_its_connection() {
        let mut script = Scripted::default();
        let mut submit = |name: &'static str, order, id| {
            let (release, released) = oneshot::channel::<()>();
            let begun = script.begun.clone();
            let work = async move {
                begun.lock().push(id);
                let _ = released.await;
                Reply::Integer(id)
            };
            let job = Job::new(Some((0, name.into())), 0, Protocol::Resp2, work.boxed());
            script.pipeline.submit(Job { order, ..job });
            release
        };
        let save = submit("session", Order::Saves, 1);
        drop(submit("lock", Order::FollowsSaves, 2));
        let _later_save = submit("next", Order::Saves, 3);
        assert_eq!(script.output(), "");
        assert_eq!(*script.begun.lock(), [1, 3]);
        drop(save);
        assert_eq!(script.output(), ":1:2");
    }

    #[test]
    fn what_may_take_or_free_a_lock_follows_what_may_save_a_session() {
        let order = |line: &'static str| {
            let request = resp::Request::new(line.split(' ').map(Bytes::from).collect()).unwrap();
            Order::of(&Command::parse(request).unwrap())
        };
        for line in ["SET k v", "SETEX k 9 v", "HSET k f v", "HMSET k f v"] {
            assert!(order(line) == Order::Saves, "{line}");
        }
        for line in ["DEL k", "SET k v NX", "SETNX k v", "EVAL x 1 k", "EVAL x 2 k l"] {
            assert!(order(line) == Order::FollowsSaves, "{line}");
        }
    }

    #[test]
    fn a_command_without_a_name_runs_alone() {
        let mut script = Scripted::default();
        let slow = script.submit(&[], 1);
        assert!(!script.pipeline.has_room_for(1));
        drop(slow);
        assert_eq!(script.output(), ":1");
        assert!(script.pipeline.has_room_for(1));
    }

    #[test]
    fn commands_in_flight_have_a_limit() {
        let mut script = Scripted::default();
        let mut held = Vec::new();
        while script.pipeline.has_room_for(1) {
            held.push(script.submit(&["a"], 0));
        }
        assert_eq!(held.len(), IN_FLIGHT_MAX);
    }

    #[test]
    fn reads_behind_a_write_wait_for_room_for_their_replies() {
        const VALUE_BYTES: usize = 1 << 20;
        let large = || async { Reply::from(vec![b'x'; VALUE_BYTES]) };
        let mut script = Scripted::default();
        let slow = [script.submit(&["a"], 1), script.submit(&["b"], 2)];
        for name in ["a", "b"] {
            (0..20).for_each(|_| script.submit_work(&[name], large()));
        }
        let mut values = 0;
        for write in slow.into_iter().rev() {
            drop(write);
            values += script.output().len() / VALUE_BYTES;
        }
        for _ in 0..40 {
            assert!(script.pipeline.unsent_bytes() < BUFFERED_BYTES_MAX + 3 * VALUE_BYTES);
            values += script.output().len() / VALUE_BYTES;
        }
        assert_eq!(values, 40);
    }
}
